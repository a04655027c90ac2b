package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime/coverage"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgtest"
)

// Environment variables that turn the test binary into another program.
const (
	envSentinel = "FENCE_TEST_SENTINEL" // its value is the socket
	envPeek     = "FENCE_TEST_PEEK"     // its value is the socket
)

// waitLimit is how long a test waits for a step that should take milliseconds. It is long because the machine may
// stall.
const waitLimit = 2 * time.Minute

func TestMain(m *testing.M) {
	if socket := os.Getenv(envSentinel); socket != "" {
		// The sentinel must not outlive a test that crashes.
		_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
		cfg := Config{Socket: socket, LogFile: socket + ".log", Version: "test", openWatchdog: openFileDevice}
		err := Run(context.Background(), cfg)
		if dir := os.Getenv("GOCOVERDIR"); dir != "" {
			_ = errors.Join(coverage.WriteMetaDir(dir), coverage.WriteCountersDir(dir))
		}
		exit(err)
	}
	if socket := os.Getenv(envPeek); socket != "" {
		ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
		defer cancel()
		_, err := Peek(ctx, socket)
		exit(err)
	}
	code := m.Run()
	if base := templateDir; base != "" {
		_ = os.RemoveAll(base)
	}
	os.Exit(code)
}

func exit(err error) {
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(0)
}

// rig is a sentinel in its own process, with a connected agent and a directory for one PostgreSQL server.
type rig struct {
	t        *testing.T
	base     string
	data     string
	socket   string
	as       osuser.Account
	cmd      *exec.Cmd
	c        *Client
	sessions sync.WaitGroup // psql processes, which exit with the server
}

func newRig(t *testing.T) *rig {
	t.Helper()
	base, err := os.MkdirTemp("/tmp", "fence-")
	must(t, err)
	must(t, os.Chmod(base, 0o755))
	r := &rig{t: t, base: base, data: filepath.Join(base, "data"), socket: filepath.Join(base, "s")}
	r.as.UID, r.as.GID = serverUser()
	t.Cleanup(r.clean)
	r.launch()
	r.c = r.dial()
	return r
}

func (r *rig) clean() {
	if r.t.Failed() {
		for _, f := range []string{"s.log", "pg.log"} {
			b, _ := os.ReadFile(filepath.Join(r.base, f))
			r.t.Logf("%s:\n%s", f, b)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	if err := KillAll(ctx, r.as, r.data); err != nil {
		r.t.Errorf("clean up: %v", err)
	}
	r.sessions.Wait()
	if r.c != nil {
		_ = r.c.Close()
	}
	r.stopSentinel()
	_ = os.RemoveAll(r.base)
}

func (r *rig) launch() {
	r.t.Helper()
	r.cmd = exec.Command(executable(r.t))
	r.cmd.Env = append(os.Environ(), envSentinel+"="+r.socket, "GORACE=atexit_sleep_ms=0")
	r.cmd.Stdout, r.cmd.Stderr = os.Stderr, os.Stderr
	must(r.t, r.cmd.Start())
	r.await("the sentinel answers", func() bool {
		_, err := Peek(r.t.Context(), r.socket)
		return err == nil
	})
}

func (r *rig) stopSentinel() {
	if r.cmd != nil {
		_ = r.cmd.Process.Signal(unix.SIGCONT)
		ended, late := make(chan struct{}), time.After(waitLimit)
		go func() { _ = r.cmd.Wait(); close(ended) }()
		// The sentinel ignores SIGTERM until it has noticed that its server is gone, so the signal is repeated.
		for exited := false; !exited; {
			_ = r.cmd.Process.Signal(unix.SIGTERM)
			select {
			case <-ended:
				exited = true
			case <-time.After(50 * time.Millisecond):
			case <-late:
				r.t.Errorf("the sentinel did not exit within %v", waitLimit)
				_ = r.cmd.Process.Kill()
			}
		}
		if code := r.cmd.ProcessState.ExitCode(); code > 0 {
			r.t.Errorf("the sentinel exited with code %d", code)
		}
		r.cmd = nil
	}
}

func (r *rig) dial() *Client {
	r.t.Helper()
	c, err := Dial(r.t.Context(), r.socket)
	must(r.t, err)
	return c
}

func (r *rig) status() Status {
	r.t.Helper()
	st, err := r.c.Status(r.t.Context())
	must(r.t, err)
	return st
}

// await polls until ok returns true, and fails the test after waitLimit.
func (r *rig) await(what string, ok func() bool) {
	r.t.Helper()
	for end := time.Now().Add(waitLimit); !ok(); {
		if time.Now().After(end) {
			r.t.Fatalf("timed out after %v waiting until %s", waitLimit, what)
		}
		<-time.After(5 * time.Millisecond)
	}
}

// awaitEvent waits for the next event of one kind and returns it.
func (r *rig) awaitEvent(k Kind) Event {
	r.t.Helper()
	timeout := time.After(waitLimit)
	for {
		select {
		case e, ok := <-r.c.Events():
			if !ok {
				r.t.Fatalf("the events ended before %s", k)
			}
			if e.Kind == k {
				return e
			}
		case <-timeout:
			r.t.Fatalf("no event %s within %v", k, waitLimit)
		}
	}
}

// sendLease sends a deadline that expires after the duration d, and returns that deadline.
func (r *rig) sendLease(e Epoch, d time.Duration) Deadline {
	r.t.Helper()
	dl := NewDeadline(r.c.Instance(), e, Clock().Add(d))
	must(r.t, r.c.SetDeadline(r.t.Context(), dl))
	return dl
}

// renewLeaseDuring renews the lease repeatedly while f runs, and once more afterwards.
func (r *rig) renewLeaseDuring(e Epoch, d time.Duration, f func()) Deadline {
	r.t.Helper()
	r.sendLease(e, d)
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			select {
			case <-stop:
				stopped <- nil
				return
			case <-time.After(250 * time.Millisecond):
			}
			if err := r.c.SetDeadline(r.t.Context(), NewDeadline(r.c.Instance(), e, Clock().Add(d))); err != nil {
				stopped <- err
				return
			}
		}
	}()
	f()
	close(stop)
	must(r.t, <-stopped)
	return r.sendLease(e, d)
}

// lateness returns how long after the deadline the server exited. It uses the exit time that the sentinel recorded,
// because the event may reach this process late.
func lateness(dl Deadline, x *Exit) time.Duration {
	ago := time.Since(x.At) // This clock is read first, so that a pause before the other cannot make the exit early.
	return -dl.Left(Clock().Add(-ago))
}

// expectNoProcesses fails the test if any PostgreSQL process is left.
func (r *rig) expectNoProcesses() {
	r.t.Helper()
	left, err := Processes(r.as, r.data)
	must(r.t, err)
	if len(left) > 0 {
		r.t.Fatalf("processes left: %v", left)
	}
}

// The following helpers run a real PostgreSQL server.

var (
	templateDir string
	template    = sync.OnceValues(initTemplate)
)

var postgres = sync.OnceValues(func() (host.Tools, error) { return host.FindTools(pgtest.Bin()) })

// pgBin returns a tool of the PostgreSQL under test.
func pgBin(tool string) string {
	tools, _ := postgres() // initData has checked the error.
	return tools.Path(tool)
}

// serverUser returns the user and group that PostgreSQL runs as, because it refuses to run as root.
func serverUser() (uid, gid uint32) {
	if os.Geteuid() != 0 {
		return uint32(os.Geteuid()), uint32(os.Getegid())
	}
	if u, err := user.Lookup("postgres"); err == nil {
		id, err1 := strconv.ParseUint(u.Uid, 10, 32)
		group, err2 := strconv.ParseUint(u.Gid, 10, 32)
		if errors.Join(err1, err2) == nil {
			return uint32(id), uint32(group)
		}
	}
	return 65534, 65534
}

func asServer(cmd *exec.Cmd, uid, gid uint32) *exec.Cmd {
	if int(uid) != os.Geteuid() {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: gid}}
	}
	cmd.Dir = "/"
	return cmd
}

// initTemplate creates one data directory, which each test copies.
func initTemplate() (string, error) {
	base, err := os.MkdirTemp("/tmp", "fence-template-")
	if err != nil {
		return "", err
	}
	templateDir = base
	uid, gid := serverUser()
	if err := errors.Join(os.Chmod(base, 0o755), os.Chown(base, int(uid), int(gid))); err != nil {
		return "", err
	}
	dir := filepath.Join(base, "data")
	initdb := exec.Command(pgBin("initdb"), "-D", dir, "-N", "-U", "postgres", "-A", "trust", "--locale=C")
	out, err := asServer(initdb, uid, gid).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("initdb: %w: %s", err, out)
	}
	return dir, nil
}

// initData creates a data directory that has standby.signal.
func (r *rig) initData() {
	r.t.Helper()
	if _, err := postgres(); err != nil {
		r.t.Skip(err)
	}
	from, err := template()
	must(r.t, err)
	out, err := exec.Command("cp", "-a", from, r.data).CombinedOutput()
	require.NoError(r.t, err, "copy the data directory: %s", out)
	must(r.t, os.Chown(r.base, int(r.as.UID), int(r.as.GID)))
	conf := fmt.Sprintf("listen_addresses = ''\nunix_socket_directories = '%s'\n"+
		"fsync = off\nshared_buffers = '8MB'\n", r.base)
	r.write("postgresql.auto.conf", conf)
	r.write("standby.signal", "")
}

func (r *rig) write(name, content string) {
	r.t.Helper()
	path := filepath.Join(r.data, name)
	must(r.t, os.WriteFile(path, []byte(content), 0o600))
	must(r.t, os.Chown(path, int(r.as.UID), int(r.as.GID)))
}

func (r *rig) startRequest() StartRequest {
	return StartRequest{
		Argv: []string{pgBin("postgres"), "-D", r.data}, Env: []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}, Dir: r.data,
		UID: r.as.UID, GID: r.as.GID, LogFile: filepath.Join(r.base, "pg.log"),
	}
}

// start starts PostgreSQL and waits until it answers queries as a standby.
func (r *rig) start() Status {
	r.t.Helper()
	st, err := r.c.Start(r.t.Context(), r.startRequest())
	must(r.t, err)
	r.awaitReady(st.Postmaster)
	return st
}

// awaitReady waits until the server accepts connections, in any role.
func (r *rig) awaitReady(pid int) {
	r.t.Helper()
	r.await("postmaster.pid says ready", func() bool {
		if st, err := Peek(r.t.Context(), r.socket); err == nil && st.Postmaster != pid {
			r.t.Fatalf("the postmaster exited: %+v", st.LastExit)
		}
		f, err := readPidFile(r.as, r.data)
		return err == nil && f.pid == pid && f.state == "ready"
	})
}

// awaitWritable waits until a promoted server has left recovery.
func (r *rig) awaitWritable() {
	r.t.Helper()
	r.await("the server is writable", func() bool {
		out, err := r.psql("SELECT pg_is_in_recovery()")
		return err == nil && out == "f"
	})
}

// startPrimary starts PostgreSQL and promotes it under epoch e. It returns when the server is writable and its lease
// lasts for the duration d.
func (r *rig) startPrimary(e Epoch, d time.Duration) (Status, Deadline) {
	r.t.Helper()
	st := r.start()
	dl := r.renewLeaseDuring(e, d, func() {
		_, err := r.c.Promote(r.t.Context(), e)
		must(r.t, err)
		if got := r.awaitEvent(RoleChange).Status.Role; got != RolePrimary {
			r.t.Fatalf("role %s after the promotion", got)
		}
		r.awaitWritable()
	})
	return st, dl
}

func (r *rig) psql(sql string) (string, error) {
	cmd := exec.Command(pgBin("psql"), "-XAtq", "-h", r.base, "-U", "postgres", "-d", "postgres", "-c", sql)
	cmd = asServer(cmd, r.as.UID, r.as.GID)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// startBusySessions starts one session that writes continuously and one that sleeps, and returns when both are active.
func (r *rig) startBusySessions() {
	r.t.Helper()
	_, err := r.psql("CREATE TABLE busy (n int)")
	must(r.t, err)
	for _, sql := range []string{
		"DO $$ BEGIN LOOP INSERT INTO busy VALUES (1); COMMIT; END LOOP; END $$",
		"SELECT pg_sleep(600)",
	} {
		r.sessions.Go(func() { _, _ = r.psql(sql) })
	}
	r.await("both sessions are busy", func() bool {
		const query = "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^(DO|SELECT pg_sleep)' AND state = 'active'"
		out, err := r.psql(query)
		return err == nil && out == "2"
	})
}

func executable(t *testing.T) string {
	t.Helper()
	exe, err := os.Executable()
	must(t, err)
	return exe
}

func must(t *testing.T, err error) {
	if err != nil {
		t.Helper()
		t.Fatal(err)
	}
}

func wantCode(t *testing.T, err error, code Code) {
	t.Helper()
	require.ErrorIs(t, err, code)
}
