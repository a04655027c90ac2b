package tty

import (
	"fmt"
	"io"
	"math/bits"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"

	"matriarch/internal/util/progress"
)

// Live displays the progress of running tasks, one line for each. On a terminal it redraws the lines in place. On other
// output it prints a line for each new activity, and for every 10 % of progress.
type Live struct {
	w       io.Writer
	drawn   string
	printed map[string]bool
}

// NewLive returns a Live that writes to w.
func NewLive(w io.Writer) *Live { return &Live{w: w} }

// Show displays the given tasks in place of the previous ones. A call without tasks erases the lines, so that other
// output can follow.
func (l *Live) Show(tasks ...progress.Task) {
	s := Of(l.w) // The window may have been resized.
	var b strings.Builder
	printed := map[string]bool{}
	for _, t := range tasks {
		step := t.Percent() / 10
		if t.Total == 0 { // Without a total, a line is printed whenever the bytes double.
			step = -bits.Len64(uint64(max(t.Done, 0)))
		}
		key := fmt.Sprint(t.Name, t.Activity, step)
		printed[key] = true
		if s.Cursor || !l.printed[key] {
			s.WithWriter(&b).Item(Plain, t.Name+": ", t.Line(s.Width-displayWidth(t.Name)-2))
		}
	}
	l.printed = printed
	next := b.String()
	if !s.Cursor {
		fmt.Fprint(s, next)
		return
	}
	if rows := s.fitToScreen(next); len(rows) > 0 {
		next = strings.Join(rows, "\n") + "\n"
	}
	if next == l.drawn {
		return
	}
	if l.drawn != "" {
		fmt.Fprintf(s.Writer, "\r\x1b[%dA\x1b[J", len(splitScreenRows(l.drawn, s.Width)))
	}
	fmt.Fprint(s, next)
	l.drawn = next
}

// Redraw replaces the contents of the terminal with the output of draw, as watch(1) does. The stream must be able to
// move the cursor.
func (s Stream) Redraw(draw func(Stream)) {
	const home, eraseLine, eraseBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	var b strings.Builder
	draw(s.WithWriter(&b))
	fmt.Fprint(s.Writer, home)
	for _, row := range s.fitToScreen(b.String()) { // Erasing the whole screen first would flicker.
		fmt.Fprintln(s.Writer, eraseLine+row)
	}
	fmt.Fprint(s.Writer, eraseBelow)
}

// fitToScreen splits text into the terminal's rows. It omits those that do not fit, because the cursor cannot return to
// rows that have scrolled away.
func (s Stream) fitToScreen(lines string) []string {
	rows, room := splitScreenRows(lines, s.Width), max(s.Height-2, 1)
	if s.Height > 0 && len(rows) > room+1 {
		rows = append(rows[:room], fmt.Sprintf("and %d more lines", len(rows)-room))
	}
	return rows
}

// splitScreenRows splits text into the rows that it occupies on a terminal of the given width.
func splitScreenRows(s string, width int) (out []string) {
	for line := range strings.Lines(s) {
		line = strings.TrimSuffix(line, "\n")
		if displayWidth(line) > width {
			line = text.WrapText(line, width)
		}
		out = append(out, strings.Split(line, "\n")...)
	}
	return out
}
