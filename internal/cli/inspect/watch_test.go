package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/test/harness"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// watchFileVariable makes the test binary run list --watch. It names a file that says how the cluster answers.
const watchFileVariable = "MATRIARCH_TEST_WATCH"

// scriptedCluster is a fake cluster whose answers depend on the contents of a file.
type scriptedCluster struct {
	*clitest.Fake

	file string
}

func (w scriptedCluster) Cluster(context.Context) (view.Status, error) {
	switch behaviour, _ := os.ReadFile(w.file); string(behaviour) {
	case "silent":
		return view.Status{}, errors.New("connection refused")
	case "problems":
		return clitest.Eventful().Leader, nil
	case "panic":
		panic("while asking")
	}
	return w.Leader, nil
}

// RunWatchIfChild runs list --watch and exits, if a test has started this process for that purpose.
func RunWatchIfChild() {
	file := os.Getenv(watchFileVariable)
	if file == "" {
		return
	}
	f := clitest.NewFactory(scriptedCluster{clitest.NewFake(), file}, "", os.Stdout, os.Stderr)
	f.In = os.Stdin
	f.Now = func() time.Time {
		if behaviour, _ := os.ReadFile(file); string(behaviour) == "panic in drawing" {
			panic("while drawing")
		}
		return time.Now()
	}
	os.Exit(clitest.Run(context.Background(), f, []string{"matriarch", "list", "--interval", "0.1"}))
}

// session is a child process that runs list --watch on a pseudo-terminal.
type session struct {
	t             *testing.T
	cmd           *exec.Cmd
	file          string
	master, slave *os.File
	before        unix.Termios

	mu  sync.Mutex
	out []byte
}

func startWatch(t *testing.T, term string) *session {
	s := &session{t: t, cmd: exec.CommandContext(t.Context(), os.Args[0]), file: filepath.Join(t.TempDir(), "how")}
	s.master, s.slave = clitest.OpenPty(t, 80)
	s.before = s.modes()
	s.cmd.Env = append(os.Environ(), watchFileVariable+"="+s.file, "MATRIARCH_CONFIG="+clitest.NodeConfig(t),
		"TERM="+term, "NO_COLOR=1")
	s.cmd.Stdin, s.cmd.Stdout, s.cmd.Stderr = s.slave, s.slave, s.slave
	s.cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid: true, Setctty: true,
	}
	s.must(s.cmd.Start())
	t.Cleanup(func() { _ = s.cmd.Wait() })
	go func() { _, _ = io.Copy(s, s.master) }()
	s.waitForText("Raft: leader")
	return s
}

func (s *session) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.out = append(s.out, b...)
	return len(b), nil
}

func (s *session) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *session) modes() unix.Termios {
	m, err := unix.IoctlGetTermios(int(s.slave.Fd()), unix.TCGETS)
	s.must(err)
	return *m
}

func (s *session) press(keys string) { fmt.Fprint(s.master, keys) }

func (s *session) setBehaviour(behaviour string) {
	s.must(errors.Join(os.WriteFile(s.file+".new", []byte(behaviour), 0o600), os.Rename(s.file+".new", s.file)))
}

var drawnLine = regexp.MustCompile(`\x1b\[(\d+)H\x1b\[K([^\x1b]*)`)

// screen returns what the terminal shows, and whether that is its alternate screen.
func (s *session) screen() (text string, alternate bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	visits := strings.Split(string(s.out), "\x1b[?1049h")
	last := visits[len(visits)-1]
	if len(visits) == 1 {
		return last, false
	}
	if _, after, left := strings.Cut(last, "\x1b[?25h\x1b[?1049l"); left {
		return after, false
	}
	var lines [24]string
	for _, m := range drawnLine.FindAllStringSubmatch(last, -1) {
		row, _ := strconv.Atoi(m[1])
		lines[row-1] = m[2]
	}
	return strings.Join(lines[:], "\n"), true
}

func (s *session) waitUntil(what string, ok func(text string, alternate bool) bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	if poll.Until(ctx, 10*time.Millisecond, func() (bool, error) { return ok(s.screen()), nil }) != nil {
		text, _ := s.screen()
		s.t.Fatalf("timed out waiting for %q:\n%s", what, text)
	}
}

func (s *session) waitForText(want string) {
	s.t.Helper()
	s.waitUntil(want, func(text string, _ bool) bool { return strings.Contains(text, want) })
}

func (s *session) waitForRestoredTerminal() {
	s.t.Helper()
	s.waitUntil("restored terminal", func(_ string, alternate bool) bool { return !alternate && s.modes() == s.before })
}

func TestWatch(t *testing.T) {
	s := startWatch(t, "xterm")
	for _, step := range [][2]string{
		{"1\r", "work1-1 would take over"},
		{"h", "No writes"},
		{"?", "No key changes"},
		{"?7", "there is no group 7"},
		{"a", "coord-3"},
		{" ", "Frozen"},
	} {
		s.press(step[0])
		s.waitForText(step[1])
	}
	s.press(" ")
	s.setBehaviour("silent")
	for _, want := range []string{"No node answers: this status is", "connection refused", "work1-2  was Primary"} {
		s.waitForText(want)
	}
	s.setBehaviour("problems")
	s.waitForText(" more  q quit")
	text, _ := s.screen()
	clitest.WantFits(t, "the screen", text, 80)
	s.must(harness.Resize(s.master, 120, 24))
	s.waitForText("10.0.0.1:5432")
	s.press(strings.Repeat("\x1b[6~", 5))
	s.waitForText("Raft: leader")
	s.waitForText("Seen")

	s.press("\x1a")
	var status syscall.WaitStatus
	if _, err := syscall.Wait4(s.cmd.Process.Pid, &status, syscall.WUNTRACED, nil); err != nil || !status.Stopped() {
		t.Fatalf("Ctrl-Z: %v, %v", status, err)
	}
	s.waitForRestoredTerminal()
	s.must(s.cmd.Process.Signal(syscall.SIGCONT))
	s.waitForText("q quit")
}

func TestWatchRestoresTerminal(t *testing.T) {
	for name, end := range map[string]func(*session){
		"q":                    func(s *session) { s.press("q") },
		"Ctrl-C":               func(s *session) { s.press("\x03") },
		"SIGTERM":              func(s *session) { s.must(s.cmd.Process.Signal(syscall.SIGTERM)) },
		"panic: while asking":  func(s *session) { s.setBehaviour("panic") },
		"panic: while drawing": func(s *session) { s.setBehaviour("panic in drawing") },
	} {
		t.Run(name, func(t *testing.T) {
			s := startWatch(t, "xterm")
			if _, alternate := s.screen(); !alternate || s.modes() == s.before {
				t.Fatal("the command has not switched the terminal to full-screen mode")
			}
			end(s)
			s.waitForRestoredTerminal()
			if strings.HasPrefix(name, "panic") {
				s.waitForText(name)
				return
			}
			s.waitForText("coord-3") // The last status stays on the terminal.
			s.must(s.cmd.Wait())
		})
	}
}

func TestWatchPrintsALineForEachChange(t *testing.T) {
	s := startWatch(t, "dumb")
	for _, step := range [][2]string{
		{"silent", "CET  ? connection refused"},
		{"problems", "CET  work1-1: Standby, creating replica"},
		{"", "CET  resolved: "},
	} {
		s.setBehaviour(step[0])
		s.waitForText(step[1])
	}
	if text, _ := s.screen(); strings.Contains(text, "\x1b") || strings.Count(text, "Member") != 1 {
		t.Error(text)
	}
	later := clitest.WithProblems()
	later.Leader.At, later.Leader.SinceKeepalive[viewtest.Coord3] = viewtest.Now.Add(time.Hour), time.Hour
	first := listFacts(view.NewCluster(clitest.WithProblems().Leader))
	if got := describeFactChanges(first, listFacts(view.NewCluster(later.Leader))); len(got) > 0 {
		t.Errorf("changes were reported although only time has passed: %q", got)
	}
}

func TestWatchShowsAgeOfStaleStatus(t *testing.T) {
	w := &watch{
		now: viewtest.Now.Local, interval: 2 * time.Second, status: clitest.NewFake().Leader,
		answeredAt: viewtest.Now.Add(-7 * time.Second), group: fsm.NoGroup,
	}
	var b strings.Builder
	out := tty.Stream{Writer: &b, Width: 80}
	if w.Draw(out, out); !strings.Contains(b.String(), "7 s old") || strings.Contains(b.String(), "): accepts writes") {
		t.Error(b.String())
	}
}

func TestWatchResolvesNoProblemWithoutALeader(t *testing.T) {
	const resolved = "resolved: node work1-1 is not responding"
	before := listFacts(view.NewCluster(viewtest.Degraded()))
	leaderless := updateFacts(before, view.NewCluster(viewtest.NoLeader()))
	if got := describeFactChanges(before, leaderless); slices.Contains(got, resolved) {
		t.Errorf("without a leader: %q", got)
	}
	healthy := updateFacts(leaderless, view.NewCluster(viewtest.Healthy()))
	if got := describeFactChanges(leaderless, healthy); !slices.Contains(got, resolved) {
		t.Errorf("afterwards: %q", got)
	}
}
