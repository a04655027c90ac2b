// Package cli is the command line of matriarch. It builds the command tree from the families of commands, and holds
// shell completion, the man page and the demo command.
//
// Each family is a package with a function Commands that lists its commands: inspect, operate, config, backup, citus,
// access and host. Families do not import each other; they share the packages cmdutil and render. To add a command,
// write it in its family's package and add it to that list.
//
// The exit code is 0 on success, 1 after a refusal or failure, and 2 for a wrong command line. Results go to standard
// output, and everything else to standard error. No signal cancels a command's context unless the command asks for it.
package cli
