// Package message gives a message a detail and a hint, which a terminal shows on lines of their own, as in PostgreSQL.
// Everywhere else, such as in a log, in JSON and in the cluster state, the message is one line.
//
// A format marks the start of each part with a label:
//
//	message.Errorf("cannot remove %s:\nDETAIL: it is the primary;\nHINT: run 'matriarch switchover' first", name)
//
// The punctuation before a label joins the parts in the single line. Only the format can have labels, so an argument,
// such as the name of a database, cannot add a hint.
package message

import (
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// Parts is a message that has a detail, a hint or both.
type Parts struct {
	Line    string `json:"line"` // the whole message, as the text of an error has it
	Primary string `json:"primary"`
	Detail  string `json:"detail,omitempty"`
	Hint    string `json:"hint,omitempty"`
}

// dividesLine reports whether the parts are Line itself, apart from the punctuation between them. Parts may come from
// another node, which must not replace or delete any other text.
func (p Parts) dividesLine() bool {
	const punctuation = " :;,()"
	rest, hasPrimary := strings.CutPrefix(p.Line, p.Primary)
	for _, field := range []string{p.Detail, p.Hint} {
		gap, after, found := strings.Cut(rest, field)
		if !found || strings.Trim(gap, punctuation) != "" {
			return false
		}
		rest = after
	}
	return hasPrimary && p.Primary != "" && p.Detail+p.Hint != "" && strings.Trim(rest, punctuation) == ""
}

// Text is a formatted message.
type Text struct {
	Line  string
	Parts []Parts // those of the message itself, followed by those of the errors that it quotes
}

const (
	detailLabel = "\nDETAIL: "
	hintLabel   = "\nHINT: "
)

// The marks replace the labels while the arguments are inserted. They are random, so that no argument can contain one.
var (
	detailMark, hintMark = rand.Text(), rand.Text()

	labelsToMarks = strings.NewReplacer(detailLabel, detailMark, hintLabel, hintMark)
	marksToSpaces = strings.NewReplacer(detailMark, " ", hintMark, " ")
)

// Format formats a message as fmt.Errorf does. The format may have one detail, followed by one hint.
func Format(format string, args ...any) Text { return newError(format, args...).text }

// Errorf is fmt.Errorf for a format that has a detail or a hint.
func Errorf(format string, args ...any) error { return newError(format, args...) }

// Err returns the message as an error.
func (t Text) Err() error { return &formattedError{text: t} }

type formattedError struct {
	text    Text
	wrapped error // the operands of %w
}

func (e *formattedError) Error() string         { return e.text.Line }
func (e *formattedError) Unwrap() error         { return e.wrapped }
func (e *formattedError) MessageParts() []Parts { return e.text.Parts }

func newError(format string, args ...any) *formattedError {
	formatted := fmt.Errorf(labelsToMarks.Replace(format), args...)
	marked := formatted.Error()
	text := Text{Line: marksToSpaces.Replace(marked)}
	if text.Line != marked {
		rest, hint, _ := strings.Cut(marked, hintMark)
		primary, detail, _ := strings.Cut(rest, detailMark)
		const joiners = ":;,"
		text.Parts = []Parts{{text.Line, strings.TrimRight(primary, joiners), strings.TrimRight(detail, joiners), hint}}
	}
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			text.Parts = append(text.Parts, PartsOf(err)...)
		}
	}
	if several, ok := formatted.(interface{ Unwrap() []error }); ok {
		return &formattedError{text, errors.Join(several.Unwrap()...)}
	}
	return &formattedError{text, errors.Unwrap(formatted)}
}

// PartsOf returns the parts of an error and of all errors that it wraps, the outermost first. An error that has crossed
// a process boundary supplies them with a method MessageParts.
func PartsOf(err error) (all []Parts) {
	switch err := err.(type) { //nolint:errorlint // This function walks the tree of errors itself.
	case interface{ MessageParts() []Parts }:
		return err.MessageParts()
	case interface{ Unwrap() error }:
		return PartsOf(err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, item := range err.Unwrap() {
			all = append(all, PartsOf(item)...)
		}
	}
	return all
}

// Lines returns the message for a terminal, with each detail and each hint on a line of its own. They follow the line
// that quotes their message, which may be an item of a list. A message that was altered after its formatting, for
// example by truncation, stays on one line.
func (t Text) Lines() string { return t.divide(lowerLabels) }

// ErrorLines is Lines for an error, which may quote a name or an SQL error that any role can choose. Every line that
// such a text begins gets a mark, so that it cannot pass for a detail or a hint, whatever its letters are.
func ErrorLines(err error) string {
	return Format("%v", err).divide(func(text string) string {
		return lineStartPattern.ReplaceAllString(lowerLabels(text), "$1| $2")
	})
}

// lineStartPattern matches the start of a further line, unless that is an item of a list.
var lineStartPattern = regexp.MustCompile(`(\n *)([^ \n-])`)

// divide moves the details and hints to their own lines, and omits those that repeat within an item of a list or within
// a plain message. It applies escape to all text but the labels.
func (t Text) divide(escape func(string) string) string {
	text := escape(t.Line)
	for _, p := range t.Parts {
		before, after, found := strings.Cut(text, escape(p.Line))
		if !found || !p.dividesLine() {
			continue
		}
		restOfLine, _, _ := strings.Cut(after, "\n")
		indent := ""
		if _, line, ok := strings.CutLast(before, "\n"); ok {
			indent = strings.Repeat(" ", len(line)-len(strings.TrimLeft(line, " -")))
		}
		text = before + escape(p.Primary) + restOfLine
		laterLines := after[len(restOfLine):]
		restOfItem, _, _ := strings.Cut(laterLines, "\n  - ")
		addOnce := func(label, part string) {
			line := "\n" + indent + label + escape(part)
			if part != "" && !strings.Contains(restOfItem+"\n", line+"\n") {
				text += line
			}
		}
		addOnce("DETAIL:  ", p.Detail)
		addOnce("HINT:  ", p.Hint)
		text += laterLines
	}
	return text
}

var labelPattern = regexp.MustCompile(`(DETAIL|HINT):`)

// lowerLabels writes the labels in a quoted text in lower case, because wrapping may move one to the start of a line.
func lowerLabels(text string) string { return labelPattern.ReplaceAllStringFunc(text, strings.ToLower) }
