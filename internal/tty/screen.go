package tty

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"sync"
	"syscall"

	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"
)

const (
	enterScreen = "\x1b[?1049h\x1b[?25l" // the alternate screen, without a cursor
	leaveScreen = "\x1b[?25h\x1b[?1049l"
)

// Page is what a Screen shows. Its methods are called by one goroutine.
type Page interface {
	// Draw writes the head, which stays in sight, and the body, which scrolls. It returns the last line.
	Draw(head, body Stream) (foot string)
	// Key handles a key that the Screen does not use, and reports whether the body has been replaced.
	Key(key string) bool
}

// Screen shows a Page on the whole terminal. It handles scrolling, and ends with q or Ctrl-C. It does not capture the
// mouse, so text can be selected.
type Screen struct {
	in, out *os.File
	stream  Stream
	top     int      // first line of the body that is in sight
	drawn   []string // lines on the screen

	mu           sync.Mutex
	originalMode *term.State // the original mode; nil while the terminal is in that mode
}

// NewScreen returns nil unless both ends are a terminal that can move its cursor.
func NewScreen(in io.Reader, out Stream) *Screen {
	i, isIn := in.(*os.File)
	o, isOut := out.Writer.(*os.File)
	if !isIn || !isOut || !out.Cursor || !term.IsTerminal(int(i.Fd())) {
		return nil
	}
	return &Screen{in: i, out: o, stream: out}
}

func (s *Screen) enter() (err error) {
	s.Restore()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.originalMode, err = term.MakeRaw(int(s.in.Fd())); err != nil {
		return fmt.Errorf("set up the terminal: %w", err)
	}
	s.drawn = nil
	fmt.Fprint(s.out, enterScreen)
	return nil
}

// Restore resets the terminal to its original mode. A goroutine that runs beside Run defers it, in case it panics.
func (s *Screen) Restore() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.originalMode != nil {
		fmt.Fprint(s.out, leaveScreen)
		_ = term.Restore(int(s.in.Fd()), s.originalMode) // fails only if the terminal is gone
		s.originalMode = nil
	}
}

// Run shows a page until the user quits or ctx ends. It calls each function from updates, and then redraws the page.
// The program must not read its input afterwards, because a read is still pending.
func (s *Screen) Run(ctx context.Context, p Page, updates <-chan func()) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	defer stop()
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGWINCH, syscall.SIGTSTP, syscall.SIGCONT)
	defer signal.Stop(signals)
	defer s.Restore()
	err := s.enter()
	keys := make(chan string)
	go s.readKeys(ctx, keys)
	for err == nil {
		s.draw(p)
		select {
		case <-ctx.Done():
			return nil
		case update := <-updates:
			update()
		case sig := <-signals:
			err = s.onSignal(sig)
		case key, open := <-keys:
			if !open || key == "q" || key == "\x03" {
				return nil
			}
			err = s.onKey(p, key)
		}
	}
	return err
}

func (s *Screen) onSignal(sig os.Signal) error {
	switch sig {
	case syscall.SIGTSTP:
		s.Restore()
		return syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	case syscall.SIGCONT:
		return s.enter()
	}
	s.drawn = nil
	return nil
}

func (s *Screen) onKey(p Page, key string) error {
	_, height := terminalSize(s.out)
	switch key {
	case "\x1a": // Ctrl-Z stops the whole job, as it does outside raw mode
		s.Restore()
		return syscall.Kill(0, syscall.SIGTSTP)
	case "\x0c": // Ctrl-L
		s.drawn = nil
	case "j", "\x1b[B", "\x1bOB":
		s.top++
	case "k", "\x1b[A", "\x1bOA":
		s.top--
	case "\x1b[6~":
		s.top += height / 2
	case "\x1b[5~":
		s.top -= height / 2
	default:
		if p.Key(key) {
			s.top = 0
		}
	}
	return nil
}

var keyPattern = regexp.MustCompile(`(?s)\x1b[\[O][0-9;]*.|.`)

func (s *Screen) readKeys(ctx context.Context, keys chan<- string) {
	defer close(keys)
	buf := make([]byte, 256)
	for {
		n, err := s.in.Read(buf)
		if err != nil {
			return
		}
		for _, key := range keyPattern.FindAllString(string(buf[:n]), -1) {
			select {
			case keys <- key:
			case <-ctx.Done():
				return
			}
		}
	}
}

// draw writes only the lines that changed, so that a selection lasts and nothing flickers.
func (s *Screen) draw(p Page) {
	lines := s.layout(p)
	var b strings.Builder
	for i, line := range lines {
		if i >= len(s.drawn) || s.drawn[i] != line {
			fmt.Fprintf(&b, "\x1b[%dH\x1b[K%s", i+1, line)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.originalMode != nil {
		fmt.Fprint(s.out, b.String())
		s.drawn = lines
	}
}

func (s *Screen) layout(p Page) []string {
	width, height := terminalSize(s.out)
	s.stream.Width, s.stream.Height = width, 0 // nothing scrolls away
	var h, b strings.Builder
	foot := p.Draw(s.stream.WithWriter(&h), s.stream.WithWriter(&b))
	all := splitScreenRows(h.String()+b.String(), width)
	fixed := min(len(splitScreenRows(h.String(), width)), height/2) // the rest of a long head scrolls, too
	body, room := all[fixed:], height-1-fixed
	s.top = max(min(s.top, len(body)-room), 0)
	if below := len(body) - room - s.top; below > 0 {
		foot = fmt.Sprintf("j %d more  %s", below, foot)
	} else if s.top > 0 {
		foot = "k up  " + foot
	}
	lines := make([]string, height)
	copy(lines, all[:fixed])
	copy(lines[fixed:], body[s.top:])
	lines[height-1] = text.Trim(foot, width-1) // the last cell would make some terminals scroll
	return lines
}
