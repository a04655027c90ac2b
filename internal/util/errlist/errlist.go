// Package errlist combines the independent reasons for which a request is refused, so that the operator can correct
// all of them in one attempt. A command runs all its checks, joins their errors, and changes nothing unless the result
// is nil.
package errlist

import (
	"fmt"
	"strings"
)

// Join returns nil if all errors are nil, and a single error unchanged. It returns several errors as a list with one
// item for each. Nested lists, including those of errors.Join, are flattened, and repeated messages are dropped.
// errors.Is and errors.As see every item.
func Join(errs ...error) error {
	all := list(Flatten(errs...))
	switch len(all) {
	case 0:
		return nil
	case 1:
		return all[0]
	}
	return all
}

// Flatten returns the items that Join would list.
func Flatten(errs ...error) []error {
	var all list
	all.add(errs, map[string]bool{})
	return all
}

type list []error

func (l *list) add(errs []error, seen map[string]bool) {
	for _, err := range errs {
		if items := Split(err); items != nil {
			l.add(items, seen)
		} else if err != nil && !seen[err.Error()] {
			*l, seen[err.Error()] = append(*l, err), true
		}
	}
}

// Split returns the items of an error that is only a list. It returns nil for any other error, including one that adds
// its own text to the errors that it wraps.
func Split(err error) []error {
	switch err := err.(type) { //nolint:errorlint // A wrapped list must keep the text of its wrapper.
	case list:
		return err
	case interface {
		error
		Unwrap() []error
	}:
		var lines []string
		for _, item := range err.Unwrap() {
			lines = append(lines, item.Error())
		}
		if strings.Join(lines, "\n") == err.Error() {
			return err.Unwrap()
		}
	}
	return nil
}

// maxListed limits the length of the message for a request that has very many errors.
const maxListed = 50

func (l list) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d errors:", len(l))
	for _, err := range l[:min(len(l), maxListed)] {
		b.WriteString("\n  - " + strings.ReplaceAll(err.Error(), "\n", "\n    "))
	}
	if len(l) > maxListed {
		fmt.Fprintf(&b, "\n  - and %d more", len(l)-maxListed)
	}
	return b.String()
}

func (l list) Unwrap() []error { return l }
