// Package cmdutil holds what the families of commands share: the Factory, which provides the streams, the
// configuration, the client and the confirmation prompt; the errors that select an exit code; and common flags.
//
// A command's body is a plain function. Factory.Action, ClusterAction and ProcedureAction turn it into an action. A
// command with many flags copies them into an options struct first. The command tree checks the number of arguments
// against the command's ArgsUsage beforehand.
package cmdutil
