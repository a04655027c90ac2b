// Package tty fits text to a terminal: it provides wrapping, colour, tables, progress lines and redrawing, and
// knows nothing about clusters. Output to a pipe is never wrapped or cut, and has no escape sequences unless the user
// asks for colour.
package tty

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"golang.org/x/term"
)

// Stream is a writer with the properties of the terminal behind it.
type Stream struct {
	io.Writer

	Width  int  // in columns; 0 if the writer is not a terminal
	Height int  // lines
	Color  bool // styles are shown
	Cursor bool // the cursor can be moved

	Columns []string // the names of the table columns that the user chose
}

// Of returns a Stream for w, with the size and the capabilities of the terminal if w is one. If w is already a Stream,
// Of returns it unchanged.
func Of(w io.Writer) Stream {
	if s, ok := w.(Stream); ok {
		return s
	}
	if escaping, ok := w.(escapingWriter); ok {
		return Of(escaping.to)
	}
	f, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return Stream{Writer: w}
	}
	width, height, err := term.GetSize(int(f.Fd()))
	if err != nil || width <= 0 || height <= 0 { // A serial console reports no size.
		width, height = 80, 24
	}
	able := os.Getenv("TERM") != "dumb" && os.Getenv("TERM") != ""
	return Stream{Writer: w, Width: width, Height: height, Cursor: able, Color: able && os.Getenv("NO_COLOR") == ""}
}

// Colored returns a copy of the stream with colour forced on for "always", or off for "never". Any other value keeps
// the detected setting.
func (s Stream) Colored(when string) Stream {
	s.Color = when == "always" || s.Color && when != "never"
	return s
}

// WithWriter returns a copy of the stream that has the same terminal properties but writes to w, for example to a
// buffer.
func (s Stream) WithWriter(w io.Writer) Stream {
	s.Writer = w
	return s
}

// Style is the parameter of an ANSI SGR escape sequence. Only basic codes are used, so that the terminal's theme
// decides the exact colours.
type Style string

// These are the available text styles.
const (
	Plain  Style = ""
	Bold   Style = "1"
	Red    Style = "31"
	Yellow Style = "33"
)

func (s Stream) println(style Style, line string) {
	line = strings.TrimRight(line, " ")
	if s.Color && style != Plain {
		line = "\x1b[" + string(style) + "m" + line + "\x1b[0m"
	}
	fmt.Fprintln(s.Writer, line)
}

// Item prints a label followed by text. Wrapped lines of the text are indented by the label's width. Item prints
// nothing if the text is empty.
func (s Stream) Item(style Style, label, text string) {
	if text == "" {
		return
	}
	room := 0
	if s.Width > 0 {
		room = max(s.Width-displayWidth(label), 10)
	}
	for _, line := range wrap(text, room) {
		s.println(style, label+line)
		label = spaces(displayWidth(label))
	}
}

// PlainItem prints a label followed by wrapped text, without colour. It prints nothing if the text is empty.
func (s Stream) PlainItem(label, text string) { s.Item(Plain, label, text) }

// marginPattern matches the indentation of a line, and the label of a detail or a hint.
var marginPattern = regexp.MustCompile(`^ *((DETAIL|HINT):  )?`)

// Linef formats text and prints it wrapped to the terminal's width. A wrapped line keeps the indentation of its
// original line, and a wrapped detail or hint stays to the right of its label.
func (s Stream) Linef(format string, args ...any) {
	for line := range strings.SplitSeq(fmt.Sprintf(format, args...), "\n") {
		margin := marginPattern.FindString(line)
		text := line[len(margin):]
		if text == "" {
			fmt.Fprintln(s)
		}
		s.Item(Plain, margin, text)
	}
}

// PrintSummaryAndDetails prints the output of the function summary, and then that of the function details. If the
// details scroll the summary out of the terminal, it prints the summary again at the end.
func (s Stream) PrintSummaryAndDetails(summary, details func(Stream)) {
	var b strings.Builder
	summary(s.WithWriter(&b))
	first := b.String()
	details(s.WithWriter(&b))
	if s.Height > 0 && strings.Count(b.String(), "\n") >= s.Height {
		b.WriteString("\n" + first)
	}
	fmt.Fprint(s.Writer, b.String())
}
