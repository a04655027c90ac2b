package ops

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"matriarch/pgmanager/pgformat"
)

// FormatCommand returns a shell-quoted matriarch command line that consists of args followed by operand. If operand
// begins with a dash, "--" precedes it, so that it is not parsed as a flag.
func FormatCommand(operand string, args ...string) string {
	if strings.HasPrefix(operand, "-") {
		args = append(args, "--")
	}
	return commandLine(append(args, operand)...)
}

// commandLine returns a matriarch command that is safe to paste into a shell, whatever the arguments contain.
func commandLine(args ...string) string { return "matriarch " + JoinForShell(args) }

// JoinForShell returns a command line, with quotes around the arguments that need them.
func JoinForShell(args []string) string {
	var words []string
	for _, arg := range args {
		words = append(words, quoteForShell(arg))
	}
	return strings.Join(words, " ")
}

// quoteForShell quotes s as a single shell word. If s has control characters, it uses the $'...' form of POSIX.1-2024
// and bash.
func quoteForShell(s string) string {
	if !HasUnprintable(s) {
		return pgformat.QuoteForShellIfNeeded(s)
	}
	var b strings.Builder
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || strings.ContainsRune(`'\!`, rune(c)) {
			fmt.Fprintf(&b, `\%03o`, c)
		} else {
			b.WriteByte(c)
		}
	}
	return "$'" + b.String() + "'"
}

// HasUnprintable reports whether s has a character that a terminal would not show as text, such as an escape.
func HasUnprintable(s string) bool {
	return strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// EscapeUnprintable returns s in Go's quoted form if s has an unprintable character, and otherwise unchanged. Such
// characters could move the terminal's cursor or reorder a line, and so hide output from the operator.
func EscapeUnprintable(s string) string {
	if HasUnprintable(s) {
		return strconv.Quote(s)
	}
	return s
}
