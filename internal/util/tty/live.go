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
		if printed[key] = true; s.Cursor || !l.printed[key] {
			s.WithWriter(&b).Item(Plain, t.Name+": ", t.Line(s.Width-displayWidth(t.Name)-2))
		}
	}
	l.printed = printed
	next := b.String()
	if !s.Cursor {
		fmt.Fprint(s, next)
		return
	}
	if s.Height > 0 { // The cursor cannot return to lines that have scrolled away.
		if lines, room := strings.SplitAfter(next, "\n"), max(s.Height-2, 1); len(lines)-1 > room+1 {
			next = fmt.Sprintf("%sand %d more lines\n", strings.Join(lines[:room], ""), len(lines)-1-room)
		}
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

// splitScreenRows splits text into the rows that it occupies on a terminal of the given width.
func splitScreenRows(s string, width int) (out []string) {
	for line := range strings.Lines(s) {
		if line = strings.TrimSuffix(line, "\n"); displayWidth(line) > width {
			line = text.WrapText(line, width)
		}
		out = append(out, strings.Split(line, "\n")...)
	}
	return out
}
