package fence

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// maxFencingDelay is how late fencing may be on a busy machine. If it were later, two servers could accept writes. The
// lease's own safety margin is 500 ms.
const maxFencingDelay = 3 * time.Second

func TestStartStop(t *testing.T) {
	r := newRig(t)
	r.initData()
	ctx := t.Context()
	st := r.start()
	require.Equal(t, RoleStandby, st.Role, st)
	require.NotZero(t, st.Postmaster)
	require.False(t, st.Adopted, st)
	require.GreaterOrEqual(t, st.ProcessCount, 1)
	require.False(t, st.StartedAt.IsZero(), st)
	out, err := r.psql("SELECT pg_is_in_recovery()")
	require.NoError(t, err, "in recovery")
	require.Equal(t, "t", out, "in recovery")
	sid, err := unix.Getsid(st.Postmaster)
	require.NoError(t, err)
	require.Equal(t, st.Postmaster, sid)
	score, err := os.ReadFile(procPath(st.Postmaster, "oom_score_adj"))
	require.NoError(t, err, "the server's OOM score")
	require.Equal(t, "0", strings.TrimSpace(string(score)), "the server's OOM score")
	attr, err := unix.SchedGetAttr(st.Postmaster, 0)
	require.NoError(t, err, "the server's scheduling")
	require.EqualValues(t, unix.SCHED_NORMAL, attr.Policy, "the server's scheduling: %+v", attr)
	_, err = r.c.Start(ctx, r.startRequest())
	wantCode(t, err, ErrRunning)
	wantCode(t, r.c.Shutdown(ctx), ErrRunning)
	must(t, r.cmd.Process.Signal(unix.SIGTERM)) // The sentinel ignores SIGTERM while PostgreSQL runs.
	must(t, r.c.Ping(ctx))

	st, err = r.c.Stop(ctx, StopRequest{Mode: Fast, TimeoutMS: 60_000})
	must(t, err)
	require.Zero(t, st.ProcessCount, "after the stop: %+v", st)
	require.Zero(t, st.Postmaster, "after the stop")
	require.Equal(t, RoleNone, st.Role, "after the stop")
	require.Zero(t, st.LastExit.Code, "after the stop: %+v", st.LastExit)
	require.False(t, st.LastExit.Fenced, "after the stop: %+v: %+v", st, st.LastExit)
	r.expectNoProcesses()
	if e := r.awaitEvent(Exited); e.Status.ProcessCount != 0 {
		t.Errorf("exited with %d left", e.Status.ProcessCount)
	}
	r.start()
	_, err = r.c.Stop(ctx, StopRequest{Mode: Immediate, TimeoutMS: 60_000})
	must(t, err)
	r.expectNoProcesses()
}

func TestStartRefused(t *testing.T) {
	r := newRig(t)
	r.initData()
	must(t, os.Remove(filepath.Join(r.data, "standby.signal")))
	_, err := r.c.Start(t.Context(), r.startRequest())
	wantCode(t, err, ErrNotStandby)

	r.write("standby.signal", "")
	bad := r.startRequest()
	bad.Argv[0] = "/nonexistent/postgres"
	_, err = r.c.Start(t.Context(), bad)
	wantCode(t, err, ErrFailed)

	bad = r.startRequest()
	bad.LogFile = filepath.Join(r.base, "link")
	must(t, os.Symlink(filepath.Join(r.base, "elsewhere"), bad.LogFile))
	_, err = r.c.Start(t.Context(), bad)
	wantCode(t, err, ErrFailed)
	_, err = os.Lstat(filepath.Join(r.base, "elsewhere"))
	require.Error(t, err, "the log was opened through a link")
	if st := r.status(); st.Role != RoleNone || st.ProcessCount != 0 {
		t.Errorf("after refusals: %+v", st)
	}
}

// TestStartThatFails checks that the exit code is reported if the server exits by itself, here because of an invalid
// parameter.
func TestStartThatFails(t *testing.T) {
	r := newRig(t)
	r.initData()
	r.write("postgresql.auto.conf", "no_such_setting = 1\n")
	_, err := r.c.Start(t.Context(), r.startRequest())
	must(t, err)
	if e := r.awaitEvent(Exited); e.Status.LastExit.Code != 1 || e.Status.LastExit.Fenced {
		t.Errorf("exit %+v", e.Status.LastExit)
	}
	if b, _ := os.ReadFile(filepath.Join(r.base, "pg.log")); !strings.Contains(string(b), "no_such_setting") {
		t.Errorf("PostgreSQL's log: %s", b)
	}
}

func TestPromote(t *testing.T) {
	r := newRig(t)
	r.initData()
	ctx := t.Context()
	_, err := r.c.Start(ctx, r.startRequest())
	must(t, err)
	_, err = r.c.Promote(ctx, e1)
	wantCode(t, err, ErrDeadline)
	r.sendLease(e1, time.Minute)
	_, err = r.c.Promote(ctx, e2)
	wantCode(t, err, ErrDeadline)
	for range 3 { // The first request arrives before the postmaster can handle signals.
		_, err = r.c.Promote(ctx, e1)
		must(t, err)
	}
	e := r.awaitEvent(RoleChange)
	if e.Status.Role != RolePrimary || e.Status.Epoch != e1 {
		t.Errorf("role event %+v", e.Status)
	}
	_, err = r.c.Promote(ctx, e1)
	must(t, err)
	r.awaitWritable()
	_, err = r.psql("CREATE TABLE t (n int)")
	must(t, err)

	r.sendLease(e2, time.Minute)
	_, err = r.c.Promote(ctx, e2) // A running primary keeps its epoch.
	wantCode(t, err, ErrEpoch)
	_, err = r.c.Stop(ctx, StopRequest{Mode: Fast, TimeoutMS: 60_000})
	must(t, err)
	r.write("standby.signal", "")
	r.start()
	_, err = r.c.Promote(ctx, e1)
	wantCode(t, err, ErrDeadline)
}

// TestEpochPromotesOnce checks that one lease cannot be used for two promotions, so that each epoch has one timeline.
func TestEpochPromotesOnce(t *testing.T) {
	r := newRig(t)
	r.initData()
	r.startPrimary(e1, time.Minute)
	_, err := r.c.Stop(t.Context(), StopRequest{Mode: Immediate})
	must(t, err)
	r.expectNoProcesses()
	r.write("standby.signal", "")
	r.start()
	_, err = r.c.Promote(t.Context(), e1)
	wantCode(t, err, ErrEpoch)
	r.sendLease(e2, time.Minute)
	_, err = r.c.Promote(t.Context(), e2)
	must(t, err)
	r.awaitEvent(RoleChange)
}

// TestFenceAtDeadline checks that no process of a busy server is left shortly after the deadline, and that a renewal
// postpones the deadline.
func TestFenceAtDeadline(t *testing.T) {
	for _, c := range []struct {
		name   string
		freeze bool // A stopped postmaster does not react to SIGQUIT, only to SIGKILL.
	}{{"running", false}, {"postmaster stopped", true}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.initData()
			st, _ := r.startPrimary(e1, 6*time.Second)
			dl := r.renewLeaseDuring(e1, 6*time.Second, func() {
				r.startBusySessions()
				if c.freeze {
					must(t, unix.Kill(st.Postmaster, unix.SIGSTOP))
				}
			})
			fenced := r.awaitEvent(Fenced)
			if left := dl.Left(Clock()); left > SoftStop {
				t.Errorf("fenced %v before the deadline: %s", left, fenced.Reason)
			}
			e := r.awaitEvent(Exited)
			late := lateness(dl, e.Status.LastExit)
			r.expectNoProcesses()
			t.Logf("exited %v after the deadline; %+v", late, e.Status.LastExit)
			require.LessOrEqual(t, late, maxFencingDelay)
			require.Zero(t, e.Status.ProcessCount)
			require.True(t, e.Status.LastExit.Fenced)
			if c.freeze && (e.Status.LastExit.Signal != int(unix.SIGKILL) || late < 0) {
				t.Errorf("a stopped postmaster ended by %+v, %v after the deadline", e.Status.LastExit, late)
			}
		})
	}
}

// TestRenewalAndLaterEpoch checks that renewals keep a primary running, but that the deadline of a later epoch does
// not.
func TestRenewalAndLaterEpoch(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.initData()
	_, _ = r.startPrimary(e1, 6*time.Second)
	dl := r.renewLeaseDuring(e1, 6*time.Second, func() { <-time.After(7 * time.Second) })
	if st := r.status(); st.Role != RolePrimary || st.Deadline.Raw != dl.Raw {
		t.Fatalf("after renewals: %+v", st)
	}
	r.sendLease(e2, time.Hour)
	e := r.awaitEvent(Exited)
	late := lateness(dl, e.Status.LastExit)
	require.True(t, e.Status.LastExit.Fenced)
	require.LessOrEqual(t, late, maxFencingDelay)
	require.GreaterOrEqual(t, late, -SoftStop-500*time.Millisecond)
}

func TestKilledPostmasterLeavesNothing(t *testing.T) {
	r := newRig(t)
	r.initData()
	st, _ := r.startPrimary(e1, time.Minute)
	r.startBusySessions()
	begin := time.Now()
	must(t, unix.Kill(st.Postmaster, unix.SIGKILL))
	e := r.awaitEvent(Exited)
	t.Logf("nothing left %v after kill -9 of the postmaster", time.Since(begin))
	r.expectNoProcesses()
	x := e.Status.LastExit
	require.Equal(t, int(unix.SIGKILL), x.Signal, x)
	require.False(t, x.Fenced, x)
	require.Zero(t, e.Status.ProcessCount, e.Status)
}

// TestStopTimeout checks that a fast shutdown that hangs is completed with SIGKILL.
func TestStopTimeout(t *testing.T) {
	r := newRig(t)
	r.initData()
	st := r.start()
	must(t, unix.Kill(st.Postmaster, unix.SIGSTOP))
	st, err := r.c.Stop(t.Context(), StopRequest{Mode: Fast, TimeoutMS: 200})
	must(t, err)
	require.Equal(t, int(unix.SIGKILL), st.LastExit.Signal)
	r.expectNoProcesses()
}

// TestLoggingCollectorExitsWithServer checks that the logging collector, which ignores termination signals, writes the
// last log lines. It must exit with the server even if another program keeps its pipe open.
func TestLoggingCollectorExitsWithServer(t *testing.T) {
	for _, fence := range []bool{false, true} {
		t.Run(fmt.Sprintf("fenced %t", fence), func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.initData()
			conf, err := os.ReadFile(filepath.Join(r.data, "postgresql.auto.conf"))
			must(t, err)
			logs := filepath.Join(r.base, "logs")
			logging := "logging_collector = on\nlog_filename = 'pg.log'\nlog_directory = '" + logs + "'\n"
			r.write("postgresql.auto.conf", string(conf)+logging)
			holdLogPipe := func() {
				// Without cat, the shell may end before PostgreSQL has written the row.
				const sql = "COPY (SELECT 1) TO PROGRAM 'cat >/dev/null; sleep 1000 </dev/null >/dev/null &'"
				out, err := r.psql(sql)
				require.NoError(t, err, out)
			}
			last := "ready to accept connections"
			if fence {
				_, dl := r.startPrimary(e1, 6*time.Second)
				holdLogPipe()
				if late := lateness(dl, r.awaitEvent(Exited).Status.LastExit); late > maxFencingDelay {
					t.Errorf("late by %v", late)
				}
			} else {
				r.start()
				holdLogPipe()
				_, err := r.c.Stop(t.Context(), StopRequest{Mode: Fast, TimeoutMS: 30_000})
				must(t, err)
				last = "database system is shut down"
			}
			r.expectNoProcesses()
			b, err := os.ReadFile(filepath.Join(logs, "pg.log"))
			require.NoError(t, err)
			require.Contains(t, string(b), last)
		})
	}
}

// TestAgentReconnects checks that a reconnecting agent finds the same sentinel and postmaster, and learns from the
// initial status what happened while it was disconnected.
func TestAgentReconnects(t *testing.T) {
	r := newRig(t)
	r.initData()
	st, _ := r.startPrimary(e1, time.Minute)
	instance := r.c.Instance()
	must(t, r.c.Close())
	r.c = r.dial()
	g := r.c.InitialStatus()
	require.Equal(t, instance, g.Instance, g)
	require.Equal(t, st.Postmaster, g.Postmaster)
	require.Equal(t, RolePrimary, g.Role)
	require.Equal(t, e1, g.Epoch)
	must(t, r.c.Close())
	must(t, unix.Kill(st.Postmaster, unix.SIGKILL))
	r.await("nothing is left", func() bool {
		left, err := Processes(r.as, r.data)
		return err == nil && len(left) == 0
	})
	r.await("the initial status reports the exit", func() bool {
		r.c = r.dial()
		g := r.c.InitialStatus()
		if g.LastExit == nil {
			_ = r.c.Close()
		}
		return g.LastExit != nil && g.ProcessCount == 0 && g.Instance == instance
	})
}

// TestExternalPromotionIsFenced checks that a promotion that bypasses the sentinel is fenced, with or without a lease.
func TestExternalPromotionIsFenced(t *testing.T) {
	for _, leased := range []bool{false, true} {
		r := newRig(t)
		r.initData()
		r.start()
		if leased {
			r.sendLease(e1, time.Minute)
		}
		if out, err := r.psql("SELECT pg_promote(false)"); err != nil {
			t.Logf("pg_promote, or killed before its answer: %v: %s", err, out)
		}
		e := r.awaitEvent(Exited)
		r.expectNoProcesses()
		x := e.Status.LastExit
		require.True(t, x.Fenced, "leased %v: %+v", leased, x)
		require.Contains(t, x.Reason, "promoted outside", "leased %v", leased)
		require.Equal(t, "promoted_outside", x.Cause.Code, "leased %v", leased)
	}
}

// TestSuspendFencing checks that an operator can stop and start the primary while fencing is suspended, and that the
// server is fenced only after fencing is resumed.
func TestSuspendFencing(t *testing.T) {
	r := newRig(t)
	r.initData()
	st, dl := r.startPrimary(e1, 4*time.Second)
	_, err := r.c.SuspendFencing(t.Context())
	must(t, err)
	r.await("the deadline is over", func() bool { return dl.Passed(Clock()) })
	if out, err := r.psql("CREATE TABLE t ()"); err != nil {
		t.Fatalf("after its deadline: %v: %s", err, out)
	}
	must(t, unix.Kill(st.Postmaster, unix.SIGINT)) // as pg_ctl stop does
	e := r.awaitEvent(Exited)
	require.False(t, e.Status.LastExit.Fenced, "Fenced of %+v", e.Status)
	require.True(t, e.Status.FencingSuspended, "FencingSuspended of %+v", e.Status)
	for range 2 { // An adopted server can be restarted too.
		r.write("standby.signal", "")
		pid := r.startExternalServer(false)
		st, err = r.c.Adopt(t.Context(), AdoptRequest{PID: pid, Dir: r.data, Epoch: &e1})
		must(t, err)
		require.Equal(t, RolePrimary, st.Role, "adopted: %+v", st)
		require.Equal(t, e1, st.Epoch, "adopted")
		require.True(t, st.FencingSuspended, "adopted: %+v", st)
		must(t, unix.Kill(pid, unix.SIGINT))
		r.awaitEvent(Exited)
	}
	r.write("standby.signal", "")
	pid := r.startExternalServer(false)
	_, err = r.c.Adopt(t.Context(), AdoptRequest{PID: pid, Dir: r.data, Epoch: &e1})
	must(t, err)
	end := NewDeadline(r.status().Instance, e1, Clock().Add(3*time.Second))
	st, err = r.c.ResumeFencing(t.Context(), &end)
	must(t, err)
	if st.FencingSuspended || st.Postmaster != pid {
		t.Errorf("after ResumeFencing: %+v", st)
	}
	exit := r.awaitEvent(Exited).Status.LastExit
	if !exit.Fenced || lateness(end, exit) < 0 && !end.Passed(Clock().Add(SoftStop)) {
		t.Errorf("%+v", exit)
	}
	r.expectNoProcesses()
}

// TestResumeFencingStopsPrimaryWithoutLease checks that a standby that was promoted while fencing was suspended is
// fenced when fencing resumes, because it has no lease.
func TestResumeFencingStopsPrimaryWithoutLease(t *testing.T) {
	r := newRig(t)
	r.initData()
	r.start()
	_, err := r.c.SuspendFencing(t.Context())
	must(t, err)
	out, err := r.psql("SELECT pg_promote()")
	require.NoError(t, err, "pg_promote")
	require.Equal(t, "t", out, "pg_promote")
	r.awaitEvent(RoleChange)
	_, err = r.c.ResumeFencing(t.Context(), nil)
	must(t, err)
	e := r.awaitEvent(Exited)
	require.True(t, e.Status.LastExit.Fenced, "Fenced of %+v", e.Status.LastExit)
	r.expectNoProcesses()
}

// The following tests cover the fallbacks for a sentinel that is dead or frozen.

func TestSentinelKilled(t *testing.T) {
	r := newRig(t)
	r.initData()
	st, _ := r.startPrimary(e1, time.Minute)
	r.startBusySessions()
	must(t, r.cmd.Process.Kill())
	r.awaitEvent(Closed)
	r.await("PostgreSQL has exited with the sentinel", func() bool {
		left, err := Processes(r.as, r.data)
		return err == nil && len(left) == 0
	})
	// An exiting process leaves its working directory, by which Processes finds it, before it becomes a zombie.
	r.await("the postmaster has exited", func() bool {
		p, err := readProc(st.Postmaster)
		return err != nil || p.state == 'Z' || !p.isPostgres()
	})
	if b, _ := os.ReadFile(filepath.Join(r.base, "pg.log")); !strings.Contains(string(b), "immediate shutdown") {
		t.Errorf("no SIGQUIT seen in PostgreSQL's log: %s", b)
	}
}

func TestSentinelKilledWhilePostmasterStopped(t *testing.T) {
	r := newRig(t)
	r.initData()
	st, _ := r.startPrimary(e1, time.Minute)
	r.startBusySessions()
	must(t, unix.Kill(st.Postmaster, unix.SIGSTOP))
	must(t, r.cmd.Process.Kill())
	_ = r.cmd.Wait()
	r.cmd = nil
	left, err := Processes(r.as, r.data)
	require.NoError(t, err, "the setup failed, because too few processes survived")
	require.GreaterOrEqual(t, len(left), 3, left)
	r.killAll()
}

func TestSentinelFrozen(t *testing.T) {
	r := newRig(t)
	r.initData()
	r.startPrimary(e1, time.Minute)
	r.startBusySessions()
	must(t, r.cmd.Process.Signal(unix.SIGSTOP))
	r.await("all threads of the sentinel are stopped", func() bool {
		threads, err := filepath.Glob(procPath(r.cmd.Process.Pid, "task/*/stat"))
		must(t, err)
		return !slices.ContainsFunc(threads, func(stat string) bool {
			b, _ := os.ReadFile(stat)
			p, err := parseStat(b)
			return err != nil || p.state != 'T'
		})
	})
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	require.Error(t, r.c.Ping(ctx), "a frozen sentinel answered")
	r.killAll()
	must(t, r.cmd.Process.Signal(unix.SIGCONT))
	e := r.awaitEvent(Exited)
	require.Zero(t, e.Status.ProcessCount, "ProcessCount")
}

func (r *rig) killAll() {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), waitLimit)
	defer cancel()
	begin := time.Now()
	must(r.t, KillAll(ctx, r.as, r.data))
	r.t.Logf("KillAll took %v", time.Since(begin))
	r.expectNoProcesses()
}
