package e2e

import (
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/transcript"
)

// TestFirstDay runs the commands of docs/guide/first-day.md.
func TestFirstDay(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	c.Bootstrap("db1", longLease)
	c.Join(0, "db2", "db3")
	c.WaitHealthy()
	page := transcript.NewHosts(c).Open("first-day.md")
	page.Await("matriarch list", `(?s)(Quorum Standby +streaming.*){2}`)
	page.RunBefore("db3$ mv ")
	c.Named("db3").WaitExit()
	page.RunBefore("matriarch status")
	page.Await("matriarch status", `any 1 of \(db1, db3\)`)
	page.RunRest()
}
