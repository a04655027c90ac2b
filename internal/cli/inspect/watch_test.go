package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
	f.Now = time.Now
	os.Exit(clitest.Run(context.Background(), f, []string{"matriarch", "list", "--interval", "0.1"}))
}

// session is a child process that runs list --watch on a pseudo-terminal.
type session struct {
	t             *testing.T
	cmd           *exec.Cmd
	file          string
	master, slave *os.File

	mu  sync.Mutex
	out []byte
}

func startWatch(t *testing.T, term string) *session {
	s := &session{t: t, cmd: exec.CommandContext(t.Context(), os.Args[0]), file: filepath.Join(t.TempDir(), "how")}
	s.master, s.slave = clitest.OpenPty(t, 80)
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
	require.NoError(s.t, err)
}

func (s *session) setBehaviour(behaviour string) {
	s.must(errors.Join(os.WriteFile(s.file+".new", []byte(behaviour), 0o600), os.Rename(s.file+".new", s.file)))
}

// screen returns the last complete drawing, or all output if the command does not redraw.
func (s *session) screen() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	drawings := strings.Split(string(s.out), "\x1b[J")
	if len(drawings) == 1 {
		return drawings[0]
	}
	return strings.NewReplacer("\x1b[H", "", "\x1b[K", "", "\r", "").Replace(drawings[len(drawings)-2])
}

func (s *session) waitForText(want string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	isShown := func() (bool, error) { return strings.Contains(s.screen(), want), nil }
	if poll.Until(ctx, 10*time.Millisecond, isShown) != nil {
		s.t.Fatalf("timed out waiting for %q:\n%s", want, s.screen())
	}
}

func TestWatch(t *testing.T) {
	s := startWatch(t, "xterm")
	s.setBehaviour("silent")
	for _, want := range []string{"No node answers: this status is", "connection refused", "work1-2  was Primary"} {
		s.waitForText(want)
	}
	s.setBehaviour("problems")
	s.waitForText("All groups accept writes. Group 1 at risk")
	text := s.screen()
	clitest.WantFits(t, "the screen", text, 80)
	if strings.Count(text, "\n") != 23 || !strings.HasSuffix(text, " more lines\n") {
		t.Errorf("the list is not cut to a terminal with 24 lines:\n%s", text)
	}
	s.must(harness.Resize(s.master, 120, 60))
	s.waitForText("10.0.0.1:5432")
	s.waitForText("Raft: leader")

	fmt.Fprint(s.master, "\x03") // This is Ctrl-C.
	s.must(s.cmd.Wait())
	s.waitForText("coord-3") // The last status stays on the terminal.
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
	if text := s.screen(); strings.Contains(text, "\x1b") || strings.Count(text, "Member") != 1 {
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
		answeredAt: viewtest.Now.Add(-7 * time.Second),
	}
	var b strings.Builder
	out := tty.Stream{Writer: &b, Width: 80}
	w.draw(out)
	if !strings.Contains(b.String(), "7 s old") || strings.Contains(b.String(), "): accepts writes") {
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
