// Package cmdutil holds what the families of commands share: the Factory, which provides the streams, the
// configuration, the client and the confirmation prompt; the errors that select an exit code; and common flags.
//
// A command's action only copies flags and arguments into an options struct, and calls a plain function with the
// Factory. The command tree checks the number of arguments against the command's ArgsUsage beforehand.
package cmdutil
