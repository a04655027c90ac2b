package archive

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// fakePostmaster writes the postmaster.pid of a running server to a new working directory. The returned function marks
// the server as stopping.
func fakePostmaster(t *testing.T) (stop func()) {
	t.Helper()
	t.Chdir(t.TempDir())
	write := func(status string) {
		require.NoError(t, os.WriteFile(pidFile, []byte("7\n/data\n1\n5432\n/run\n*\n 1 2\n"+status+"\n"), 0o600))
	}
	write("ready   ")
	return func() { write("stopping") }
}

// serveAgent serves requests on a new socket until the test ends or the returned function is called.
func serveAgent(t *testing.T, r *fixture) (socket string, end func()) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "s")
	l, err := r.pg.Listen(socket)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); _ = r.serve(ctx, l) }()
	end = func() { cancel(); <-done }
	t.Cleanup(end)
	return socket, end
}

func TestCallAgent(t *testing.T) {
	fakePostmaster(t)
	r := newFixture(t, "a")
	var got []string
	r.store.push = func(_ context.Context, name string) error { got = append(got, name); return nil }
	socket, _ := serveAgent(t, r)
	code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)})
	require.Zero(t, code)
	require.Empty(t, text)
	require.Len(t, got, 1)
	require.Equal(t, name(2, 4), got[0])
	for _, tc := range []struct {
		args []string
		want string
	}{
		{[]string{opPush, "x"}, "not a WAL file name"},
		{[]string{opGet, name(2, 4), "pg_wal/x", name(2, 1)}, "may not read it"},
		{[]string{opPush}, "push %f"},
		{nil, "push %f"},
	} {
		code, text := CallAgent(t.Context(), socket, tc.args)
		if code != exitFailure || !strings.Contains(text, tc.want) {
			t.Errorf("%q: %d %s, want %q", tc.args, code, text, tc.want)
		}
	}
}

// blockUploads makes the store block an upload until the client disconnects. It closes busy when the upload starts, and
// free when the upload ends.
func blockUploads(r *fixture) (busy, free chan struct{}) {
	busy, free = make(chan struct{}), make(chan struct{})
	r.store.push = func(ctx context.Context, _ string) error {
		close(busy)
		<-ctx.Done()
		close(free)
		return ctx.Err()
	}
	return busy, free
}

// TestCallAgentEndsAtServerShutdown checks that archive_command exits when the server shuts down. PostgreSQL waits for
// its archiver at shutdown, and the archiver exits only after a code above 125.
func TestCallAgentEndsAtServerShutdown(t *testing.T) {
	stop := fakePostmaster(t)
	r := newFixture(t, "a")
	busy, free := blockUploads(r)
	socket, _ := serveAgent(t, r)
	go func() { <-busy; stop() }()
	code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)})
	if code <= 125 || !strings.Contains(text, "will be retried") {
		t.Errorf("code %d, message %q", code, text)
	}
	<-free // The upload ends once its client has disconnected.
}

func TestCallAgentWhenAgentExits(t *testing.T) {
	fakePostmaster(t)
	r := newFixture(t, "b")
	socket, end := serveAgent(t, r)
	type result struct {
		code int
		text string
	}
	out := make(chan result, 1)
	go func() {
		code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)})
		out <- result{code, text}
	}()
	for called := false; !called; { // The request waits until the primary has archived the file.
		r.mu.Lock()
		called = r.currentFile != ""
		r.mu.Unlock()
	}
	end()
	if got := <-out; got.code <= 125 {
		t.Errorf("got %+v, want a code above 125", got)
	}
	code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)})
	if code <= 125 || !strings.Contains(text, "systemctl status matriarch") {
		t.Errorf("without an agent: %d %s", code, text)
	}
}

// TestCallAgentWithoutServer checks that restore_command works when pg_rewind runs it without a server.
func TestCallAgentWithoutServer(t *testing.T) {
	t.Chdir(t.TempDir())
	r := newFixture(t, "b")
	r.store.get = func(context.Context, string) error { return nil }
	socket, _ := serveAgent(t, r)
	if code, text := CallAgent(t.Context(), socket, []string{opGet, name(2, 4), "pg_wal/x"}); code != 0 {
		t.Errorf("code %d, message %q", code, text)
	}
}

func TestServeSurvivesInvalidRequests(t *testing.T) {
	fakePostmaster(t)
	r := newFixture(t, "a")
	r.store.push = func(context.Context, string) error { return nil }
	socket, _ := serveAgent(t, r)
	for _, text := range []string{"", "nonsense\n", `{"do":"drop"}` + "\n"} {
		c, err := net.Dial("unix", socket)
		require.NoError(t, err)
		_, err = c.Write([]byte(text))
		require.NoError(t, c.Close())
		require.NoError(t, err)
	}
	if code, text := CallAgent(t.Context(), socket, []string{opPush, name(2, 4)}); code != 0 {
		t.Errorf("code %d, message %q", code, text)
	}
}

// TestRemovedSocketIsRecreated checks that archiving continues after a cleanup job has removed the socket.
func TestRemovedSocketIsRecreated(t *testing.T) {
	fakePostmaster(t)
	r := newFixture(t, "a")
	r.store.push = func(context.Context, string) error { return nil }
	dir := filepath.Join(t.TempDir(), "d")
	r.cfg.Socket = filepath.Join(dir, "s")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	for problem := (fsm.Condition{}); problem.Code == ""; { // A missing directory is only reported.
		_, problem = r.Report()
	}
	require.NoError(t, os.Mkdir(dir, 0o700))
	awaitSuccess := func() {
		for code := -1; code != 0; { // Each failed call waits for a second.
			code, _ = CallAgent(t.Context(), r.cfg.Socket, []string{opPush, name(2, 4)})
		}
	}
	awaitSuccess()
	if _, problem := r.Report(); problem.Code != "" {
		t.Errorf("a problem is reported although the socket exists: %s", problem)
	}
	require.NoError(t, os.Remove(r.cfg.Socket))
	awaitSuccess()
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)
}
