package archive

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/fsm"
)

// postmaster stands for a server in the working directory, and returns how it stops.
func postmaster(t *testing.T) (stop func()) {
	t.Helper()
	t.Chdir(t.TempDir())
	write := func(status string) {
		if err := os.WriteFile(pidFile, []byte("7\n/data\n1\n5432\n/run\n*\n 1 2\n"+status+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("ready   ")
	return func() { write("stopping") }
}

// agent serves PostgreSQL until the test ends, or the returned function is called.
func agent(t *testing.T, r *rig) (socket string, end func()) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "s")
	l, err := r.pg.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); _ = r.serve(ctx, l) }()
	end = func() { cancel(); <-done }
	t.Cleanup(end)
	return socket, end
}

func TestAsk(t *testing.T) {
	postmaster(t)
	r := newRig(t, "a")
	var got []string
	r.store.push = func(_ context.Context, name string) error { got = append(got, name); return nil }
	socket, _ := agent(t, r)
	if code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)}); code != 0 || text != "" || len(got) != 1 || got[0] != name(2, 4) {
		t.Errorf("%d %s, handed in %q", code, text, got)
	}
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{opPush, "x"}, "not a WAL file name"},
		{[]string{opGet, name(2, 4), "pg_wal/x", name(2, 1)}, "may not read it"},
		{[]string{opPush}, "push %f"},
		{nil, "push %f"},
	} {
		if code, text := CallAgent(t.Context(), socket, tc.args); code != exitFailure || !strings.Contains(text, tc.want) {
			t.Errorf("%q: %d %s, want %q", tc.args, code, text, tc.want)
		}
	}
}

// holds is a store that takes a file until the client is gone.
func holds(r *rig) (busy, free chan struct{}) {
	busy, free = make(chan struct{}), make(chan struct{})
	r.store.push = func(ctx context.Context, _ string) error {
		close(busy)
		<-ctx.Done()
		close(free)
		return ctx.Err()
	}
	return busy, free
}

// TestAskUntilTheServerStops: PostgreSQL waits for its archiver when it stops, and takes no code up to 125 for the end of it.
func TestAskUntilTheServerStops(t *testing.T) {
	stop := postmaster(t)
	r := newRig(t, "a")
	busy, free := holds(r)
	socket, _ := agent(t, r)
	go func() { <-busy; stop() }()
	if code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)}); code <= 125 || !strings.Contains(text, "will be retried") {
		t.Errorf("%d %s", code, text)
	}
	<-free // nobody works for a client that has left
}

func TestAskAnAgentThatEnds(t *testing.T) {
	postmaster(t)
	r := newRig(t, "b")
	socket, end := agent(t, r)
	type result struct {
		code int
		text string
	}
	out := make(chan result, 1)
	go func() {
		code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)})
		out <- result{code, text}
	}()
	for called := false; !called; { // it waits for the primary
		r.mu.Lock()
		called = r.currentFile != ""
		r.mu.Unlock()
	}
	end()
	if got := <-out; got.code <= 125 {
		t.Errorf("%+v", got)
	}
	if code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)}); code <= 125 || !strings.Contains(text, "systemctl status matriarch") {
		t.Errorf("without an agent: %d %s", code, text)
	}
}

// TestAskWithoutAServer: pg_rewind calls from where no server runs.
func TestAskWithoutAServer(t *testing.T) {
	t.Chdir(t.TempDir())
	r := newRig(t, "b")
	r.store.get = func(context.Context, string) error { return nil }
	socket, _ := agent(t, r)
	if code, text := CallAgent(t.Context(), socket, []string{opGet, name(2, 4), "pg_wal/x"}); code != 0 {
		t.Errorf("%d %s", code, text)
	}
}

func TestServeOutlivesNonsense(t *testing.T) {
	postmaster(t)
	r := newRig(t, "a")
	r.store.push = func(context.Context, string) error { return nil }
	socket, _ := agent(t, r)
	for _, text := range []string{"", "nonsense\n", `{"do":"drop"}` + "\n"} {
		c, err := net.Dial("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.Write([]byte(text))
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		if err != nil {
			t.Error(err)
		}
	}
	if code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)}); code != 0 {
		t.Errorf("%d %s", code, text)
	}
}

// TestSocketIsRemoved: a cleaner of temporary folders does not end the archive.
func TestSocketIsRemoved(t *testing.T) {
	postmaster(t)
	r := newRig(t, "a")
	r.store.push = func(context.Context, string) error { return nil }
	dir := filepath.Join(t.TempDir(), "d")
	r.cfg.Socket = filepath.Join(dir, "s")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	for problem := (fsm.Condition{}); problem.Code == ""; { // its folder is not there, which ends no agent
		_, problem = r.Report()
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	answered := func() {
		for code := -1; code != 0; { // each waits for a second
			code, _ = CallAgent(t.Context(), r.cfg.Socket, []string{opPush, name(2, 4)})
		}
	}
	answered()
	if _, problem := r.Report(); problem.Code != "" {
		t.Errorf("it is there, and yet: %s", problem)
	}
	if err := os.Remove(r.cfg.Socket); err != nil {
		t.Fatal(err)
	}
	answered()
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
