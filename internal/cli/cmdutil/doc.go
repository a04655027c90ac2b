// Package cmdutil holds what all commands share: the Factory, the errors that select an exit code, and common flags.
// The Factory provides the streams, the configuration, the client and the confirmation prompt.
//
// A command's body is a plain function. Factory.Action, ClusterAction and ProcedureAction turn that function into an
// action for urfave/cli. A command with many flags copies them into an options struct first. The number of positional
// arguments is checked against the command's ArgsUsage before the body runs.
package cmdutil
