package tty

import (
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"
)

// isControl reports whether r can end a line, control a terminal or reorder text.
func isControl(r rune) bool {
	return unicode.IsControl(r) || r > unicode.MaxLatin1 && unicode.In(r, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}

// Escaping returns a writer that replaces each control character except newline and tab with \uXXXX. JSON that is
// escaped in this way still decodes to the same values. The wrapper does not hide from this package that w is a
// terminal.
func Escaping(w io.Writer) io.Writer { return escapingWriter{w} }

type escapingWriter struct{ to io.Writer }

func (w escapingWriter) Write(p []byte) (int, error) {
	escaped := make([]byte, 0, len(p))
	for rest := p; len(rest) > 0; {
		r, size := utf8.DecodeRune(rest)
		if r != '\n' && r != '\t' && isControl(r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		} else {
			escaped = append(escaped, rest[:size]...)
		}
		rest = rest[size:]
	}
	if _, err := w.to.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Write writes p with control characters other than newline and tab escaped, so that untrusted text cannot control the
// terminal. This package writes its own escape sequences directly to s.Writer.
func (s Stream) Write(p []byte) (int, error) { return escapingWriter{s.Writer}.Write(p) }
