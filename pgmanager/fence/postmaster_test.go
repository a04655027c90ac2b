package fence

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// startExternalServer starts a server that is not the sentinel's child, as an operator would, and returns its PID.
func (r *rig) startExternalServer(standby bool) int {
	r.t.Helper()
	if !standby {
		must(r.t, os.Remove(filepath.Join(r.data, "standby.signal")))
	}
	log, err := os.OpenFile(filepath.Join(r.base, "pg.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(r.t, err)
	defer log.Close()
	cmd := asServer(exec.Command(pgBin("postgres"), "-D", r.data), r.as.UID, r.as.GID)
	cmd.Stdout, cmd.Stderr = log, log
	must(r.t, cmd.Start())
	r.sessions.Go(func() { _ = cmd.Wait() })
	r.await("the foreign server is ready", func() bool {
		f, err := readPidFile(r.as, r.data)
		return err == nil && f.state == "ready"
	})
	return cmd.Process.Pid
}

func (r *rig) adopt(pid int, grace time.Duration) (Status, error) {
	return r.c.Adopt(r.t.Context(), AdoptRequest{PID: pid, Dir: r.data, GraceMS: grace.Milliseconds()})
}

func TestAdoptedPrimary(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.initData()
	pid := r.startExternalServer(false)
	_, err := r.adopt(pid, 0)
	wantCode(t, err, ErrDeadline)
	if st := r.status(); st.Role != RoleNone {
		t.Fatalf("after the refusal: %+v", st)
	}
	st, err := r.adopt(pid, time.Minute)
	must(t, err)
	require.Equal(t, RolePrimary, st.Role, "adopted: %+v", st)
	require.True(t, st.Adopted, "adopted: %+v", st)
	require.Equal(t, pid, st.Postmaster, "adopted")
	require.True(t, st.Epoch.IsZero(), "adopted: %+v", st)
	require.GreaterOrEqual(t, st.ProcessCount, 2, "adopted")
	_, err = r.adopt(pid, time.Minute)
	wantCode(t, err, ErrRunning)
	_, err = r.c.Start(t.Context(), r.startRequest())
	wantCode(t, err, ErrRunning)
	wantCode(t, r.c.Shutdown(t.Context()), ErrRunning)
	r.startBusySessions()
	must(t, unix.Kill(pid, unix.SIGSTOP)) // A stopped postmaster does not react to SIGQUIT, so SIGKILL is needed.
	dl := r.sendLease(e1, 6*time.Second)
	if st := r.status(); st.Epoch != e1 {
		t.Errorf("with its first deadline: %+v", st)
	}
	e := r.awaitEvent(Exited)
	r.expectNoProcesses()
	late := lateness(dl, e.Status.LastExit)
	t.Logf("exited %v after the deadline", late)
	require.True(t, late >= 0, late)
	require.LessOrEqual(t, late, maxFencingDelay)
	require.True(t, e.Status.LastExit.Fenced)
	require.Zero(t, e.Status.ProcessCount)
}

func TestAdoptedPrimaryWithoutDeadlineIsFenced(t *testing.T) {
	r := newRig(t)
	r.initData()
	pid := r.startExternalServer(false)
	begin := time.Now()
	_, err := r.adopt(pid, 700*time.Millisecond)
	must(t, err)
	if e := r.awaitEvent(Fenced); time.Since(begin) < 700*time.Millisecond || !strings.Contains(e.Reason, "adopted") {
		t.Errorf("fenced after %v: %s", time.Since(begin), e.Reason)
	}
	r.awaitEvent(Exited)
	r.expectNoProcesses()
}

// TestAdoptedStandby checks that an adopted standby needs no deadline, that it can be promoted, and that the sentinel
// notices its exit.
func TestAdoptedStandby(t *testing.T) {
	r := newRig(t)
	r.initData()
	pid := r.startExternalServer(true)
	st, err := r.adopt(pid, 0)
	must(t, err)
	if st.Role != RoleStandby || !st.Adopted {
		t.Errorf("adopted: %+v", st)
	}
	r.sendLease(e1, time.Minute)
	_, err = r.c.Promote(t.Context(), e1)
	must(t, err)
	r.awaitEvent(RoleChange)
	r.awaitWritable()
	r.startBusySessions()
	must(t, unix.Kill(pid, unix.SIGKILL))
	e := r.awaitEvent(Exited)
	r.expectNoProcesses()
	require.Zero(t, e.Status.ProcessCount, "ProcessCount")
	require.False(t, e.Status.LastExit.Fenced, "Fenced of %+v", e.Status)
}

func TestAdoptedStop(t *testing.T) {
	r := newRig(t)
	r.initData()
	pid := r.startExternalServer(true)
	_, err := r.adopt(pid, 0)
	must(t, err)
	st, err := r.c.Stop(t.Context(), StopRequest{Mode: Fast, TimeoutMS: 60_000})
	must(t, err)
	if st.ProcessCount != 0 || st.LastExit.Code != -1 {
		t.Errorf("%+v, %+v", st, st.LastExit)
	}
	r.expectNoProcesses()
}

// TestAdoptChecksIdentity checks that the sentinel refuses to adopt any process other than the directory's postmaster,
// especially a process that has reused its PID.
func TestAdoptChecksIdentity(t *testing.T) {
	r := newRig(t)
	r.initData()
	pid := r.startExternalServer(true)
	file := filepath.Join(r.data, "postmaster.pid")
	genuine, err := os.ReadFile(file)
	must(t, err)
	with := func(line int, content string) func() {
		l := strings.Split(string(genuine), "\n")
		l[line] = content
		return func() { r.write("postmaster.pid", strings.Join(l, "\n")) }
	}
	sleep := exec.Command("sleep", "600")
	sleep.Dir = r.data
	must(t, sleep.Start())
	defer func() {
		_ = sleep.Process.Kill()
		_ = sleep.Wait()
	}()
	backend, err := listDescendants(pid)
	must(t, err)
	f, err := parsePidFile(string(genuine))
	must(t, err)
	for _, c := range []struct {
		name  string
		setup func()
		req   AdoptRequest
	}{
		{"a backend", nil, AdoptRequest{PID: backend[0].pid, Dir: r.data}},
		{"a process of root's", nil, AdoptRequest{PID: 2, Dir: r.data}},
		{"no such process", nil, AdoptRequest{PID: 1 << 22, Dir: r.data}},
		{"another directory", nil, AdoptRequest{PID: pid, Dir: r.base}},
		{
			"reused by another program",
			with(0, strconv.Itoa(sleep.Process.Pid)),
			AdoptRequest{PID: sleep.Process.Pid, Dir: r.data},
		},
		{"reused by another start", with(2, fmt.Sprint(f.start.Unix()-3600)), AdoptRequest{PID: pid, Dir: r.data}},
		{"unreadable pid file", with(0, "x"), AdoptRequest{PID: pid, Dir: r.data}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.setup != nil {
				c.setup()
				defer func() { r.write("postmaster.pid", string(genuine)) }()
			}
			_, err := r.c.Adopt(t.Context(), c.req)
			wantCode(t, err, ErrIdentity)
			t.Log(err)
		})
	}
	t.Run("a postgres of another directory", func(t *testing.T) {
		other := filepath.Join(r.base, "other")
		must(t, os.Mkdir(other, 0o755))
		must(t, os.WriteFile(filepath.Join(other, "postmaster.pid"), genuine, 0o644))
		_, err := r.c.Adopt(t.Context(), AdoptRequest{PID: pid, Dir: other})
		wantCode(t, err, ErrIdentity)
	})
	_, err = r.adopt(pid, 0) // The real postmaster is accepted.
	must(t, err)
}

func TestPromoteFileIsNotCreatedThroughALink(t *testing.T) {
	dir := t.TempDir()
	link, target := filepath.Join(dir, "promote"), filepath.Join(dir, "target")
	must(t, os.Symlink(target, link))
	must(t, new(postmaster).createEmptyFile(link))
	_, err := os.Lstat(target)
	require.Error(t, err, "the link's target was created")
}
