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

// Escaping returns a writer that writes each control character except newline and tab as \uXXXX. The values in a JSON
// document stay the same. Of finds the terminal behind such a writer.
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

// Write implements io.Writer as Escaping does. Only this package writes escape sequences, directly to s.Writer.
func (s Stream) Write(p []byte) (int, error) { return escapingWriter{s.Writer}.Write(p) }
