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

// Page is the content of a full-screen terminal view. All its methods are called from one goroutine.
type Page interface {
	// Draw writes the fixed header to head and the scrolling content to body. It returns the text of the bottom line.
	Draw(head, body Stream) (foot string)
	// Key handles a key press that the Screen does not handle itself. It returns true if the body has new content,
	// which resets the scroll position.
	Key(key string) bool
}

// Screen is a full-screen terminal view of a Page. It handles scrolling, and exits on q or Ctrl-C. It does not capture
// the mouse, so the user can select text.
type Screen struct {
	in, out *os.File
	stream  Stream
	top     int      // the index of the first visible line of the body
	drawn   []string // lines on the screen

	mu           sync.Mutex
	originalMode *term.State // the mode to restore; nil unless the terminal is in raw mode
}

// NewScreen returns a full-screen view. It returns nil unless both in and out are terminals and out supports cursor
// movement.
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
		return fmt.Errorf("could not set up the terminal: %w", err)
	}
	s.drawn = nil
	fmt.Fprint(s.out, enterScreen)
	return nil
}

// Restore resets the terminal to its original mode. A goroutine that runs concurrently with Run should defer Restore,
// so that a panic does not leave the terminal in raw mode.
func (s *Screen) Restore() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.originalMode != nil {
		fmt.Fprint(s.out, leaveScreen)
		_ = term.Restore(int(s.in.Fd()), s.originalMode) // fails only if the terminal is gone
		s.originalMode = nil
	}
}

// Run shows a page until the user quits or ctx ends. It calls each function that it receives from updates, and then
// redraws the page. The program must not read from the terminal after Run returns, because a goroutine is still blocked
// in a read.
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

// draw writes only the lines that have changed, which avoids flicker and preserves the user's text selection.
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
	s.stream.Width, s.stream.Height = width, 0 // The view scrolls by itself, so the height is unlimited.
	var h, b strings.Builder
	foot := p.Draw(s.stream.WithWriter(&h), s.stream.WithWriter(&b))
	all := splitScreenRows(h.String()+b.String(), width)
	fixed := min(len(splitScreenRows(h.String(), width)), height/2) // The rest of a long header scrolls with the body.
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
	lines[height-1] = text.Trim(foot, width-1) // Writing the last cell would make some terminals scroll.
	return lines
}
