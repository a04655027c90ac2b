package tty

import (
	"fmt"
	"io"
	"math/bits"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"

	"matriarch/internal/progress"
)

// Live shows progress lines. A terminal has them redrawn in place; anything else gets a line for each new step and every 10 %.
type Live struct {
	w     io.Writer
	drawn string
	told  map[string]bool
}

// NewLive shows nothing yet.
func NewLive(w io.Writer) *Live { return &Live{w: w} }

// Show replaces the lines. Without tasks it clears them, so that other output can follow.
func (l *Live) Show(tasks ...progress.Task) {
	s := Of(l.w) // the window may have another size by now
	var b strings.Builder
	told := map[string]bool{}
	for _, t := range tasks {
		step := t.Percent() / 10
		if t.Total == 0 { // each time the bytes double
			step = -bits.Len64(uint64(max(t.Done, 0)))
		}
		key := fmt.Sprint(t.Name, t.What, step)
		if told[key] = true; s.Cursor || !l.told[key] {
			s.To(&b).Item(Plain, t.Name+": ", t.Line(s.Width-length(t.Name)-2))
		}
	}
	l.told = told
	next := b.String()
	if !s.Cursor {
		fmt.Fprint(s, next)
		return
	}
	if s.Height > 0 { // the cursor cannot go back to lines that have scrolled away
		if lines, room := strings.SplitAfter(next, "\n"), max(s.Height-2, 1); len(lines)-1 > room+1 {
			next = fmt.Sprintf("%sand %d more lines\n", strings.Join(lines[:room], ""), len(lines)-1-room)
		}
	}
	if next == l.drawn {
		return
	}
	if l.drawn != "" {
		fmt.Fprintf(s.Writer, "\r\x1b[%dA\x1b[J", len(rows(l.drawn, s.Width)))
	}
	fmt.Fprint(s, next)
	l.drawn = next
}

// rows splits text as a terminal of that width does.
func rows(s string, width int) (out []string) {
	for line := range strings.Lines(s) {
		if line = strings.TrimSuffix(line, "\n"); length(line) > width {
			line = text.WrapText(line, width)
		}
		out = append(out, strings.Split(line, "\n")...)
	}
	return out
}
