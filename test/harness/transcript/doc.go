// Package transcript runs the commands that a page of the guide shows, and compares their output with the page. With
// MATRIARCH_WRITE_DOC=1, it writes the output into the page instead; `make transcripts` does that for all pages.
//
// A transcript is a code block of the type console. A command follows the prompt of its host, as in
// "db1$ matriarch list", and continues after a backslash. The lines up to the next prompt are its output. A command
// runs in a shell on a terminal, and the test types the answer if Matriarch asks for confirmation.
//
//	hosts := transcript.NewHosts(c)
//	page := hosts.Open("failover.md")
//	page.RunSection("Before the failure")
//	c.Named("db1").PowerOff()
//	page.Await("matriarch status", "db1 is unreachable")
//	page.Refuse("switchover --candidate db1")
//	page.RunRest()
//
// One test runs all commands of a page. Its name begins with TestGuide.
package transcript
