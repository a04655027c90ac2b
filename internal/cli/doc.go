// Package cli is the command line of matriarch. It builds the command tree, and implements shell completion, the man
// page and the demo command.
//
// The other commands are in one subpackage for each family of commands: inspect, operate, config, backup, citus, access
// and host. Each has a function Commands that lists its commands. These packages do not import each other; they share
// the packages cmdutil and render. To add a command, write it in its family's package and add it to that package's
// Commands and Effects. The effect gives the command its flags --yes and --dry-run. A top-level command also needs a
// place in helpSections.
//
// The exit code is 0 on success, 1 after a refusal or failure, and 2 for a wrong command line. Results go to standard
// output, and everything else to standard error. A signal cancels a command's context only if the command has called
// Factory.CancelOnInterrupt.
package cli
