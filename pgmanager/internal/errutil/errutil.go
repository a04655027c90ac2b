// Package errutil has the helpers for errors that the packages of pgmanager share.
package errutil

import (
	"errors"
	"fmt"
	"io/fs"
)

// Wrap prefixes err with a formatted text and a colon. It returns nil if err is nil.
func Wrap(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), err)
}

// WrapResult is Wrap for a defer statement. It prefixes every error that a function returns in its named result.
func WrapResult(err *error, format string, args ...any) { *err = Wrap(*err, format, args...) }

// IgnoreNotExist returns nil if err says that a file does not exist, and err otherwise.
func IgnoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
