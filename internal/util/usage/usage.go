// Package usage marks the errors of a wrong command line. After such an error, the program points to the command's
// help, and exits with code 2.
package usage

import "matriarch/internal/util/message"

// Error reports a flag or an argument that is missing or cannot be parsed.
type Error struct{ Err error }

func (e Error) Error() string { return e.Err.Error() }

// MessageParts returns the details and hints of the error.
func (e Error) MessageParts() []message.Parts { return message.PartsOf(e.Err) }

// Errorf returns an Error with a formatted text.
func Errorf(format string, args ...any) error { return Error{message.Errorf(format, args...)} }
