package pgmanager_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestObserveOfAServerThatDoesNotAnswer(t *testing.T) {
	n := pgtest.NewNode(t)
	o := n.Monitor.Observe(n.Ctx())
	require.False(t, o.Running, "observation without a data directory: %+v", o)
	require.False(t, o.Reachable, o)
	require.Equal(t, "not running", o.Reason)
	_, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	n.Start()
	pid, ok := n.Host.Postmaster.Running()
	if !ok || pid != n.Cmd.Process.Pid {
		t.Fatalf("postmaster %d %v", pid, ok)
	}
	n.Close()
	n.Must(n.Cmd.Process.Signal(syscall.SIGSTOP))
	// Observe has its own timeout.
	o = n.Monitor.Observe(t.Context())
	require.True(t, o.Running, "observation of a frozen server: %+v", o)
	require.False(t, o.Reachable, o)
	require.NotEmpty(t, o.Reason)
	n.Must(n.Cmd.Process.Signal(syscall.SIGCONT))
	n.Eventually("answers again", func(o pgmanager.Observation) bool { return o.Reachable })

	session := int(n.Sessions.Monitoring.Conn.PgConn().PID())
	n.Must(syscall.Kill(session, syscall.SIGSTOP))
	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	o = n.Monitor.Observe(short)
	require.True(t, o.Running, "observation of a slow session: %+v", o)
	require.False(t, o.Reachable, o)
	require.Equal(t, "timed out waiting for a response", o.Reason)
	n.Must(syscall.Kill(session, syscall.SIGCONT))
	n.Eventually("answers at last", func(o pgmanager.Observation) bool { return o.Reachable })
	if now := int(n.Sessions.Monitoring.Conn.PgConn().PID()); now != session {
		t.Errorf("session %d replaced session %d, which was only slow", now, session)
	}

	file := filepath.Join(n.Host.DataDir, "postmaster.pid")
	b, err := os.ReadFile(file)
	n.Must(err)
	for what, change := range map[string]func() error{
		"removed":     func() error { return os.Remove(file) },
		"emptied":     func() error { return os.WriteFile(file, nil, 0o600) },
		"overwritten": func() error { return os.WriteFile(file, []byte("1\n"), 0o600) },
	} {
		n.Must(change())
		o := n.Monitor.Observe(t.Context())
		warnings := strings.Join(view.SettingWarnings(o.Conditions), "\n")
		require.True(t, o.Reachable, "postmaster.pid %s: %+v", what, o)
		require.Equal(t, pid, o.PID, "postmaster.pid %s", what)
		require.Contains(t, warnings, "postmaster.pid", "postmaster.pid %s", what)
	}
	n.Must(os.WriteFile(file, b, 0o600))
	n.Stop(syscall.SIGKILL)
	if _, ok := n.Host.Postmaster.Running(); ok {
		t.Fatal("a dead postmaster counts as running")
	}
	_, rest, _ := strings.Cut(string(b), "\n")
	n.Must(os.WriteFile(file, []byte(strconv.Itoa(os.Getpid())+"\n"+rest), 0o600))
	if _, ok := n.Host.Postmaster.Running(); ok {
		t.Fatal("another program that reuses the PID counts as a running postmaster")
	}
}

// TestTimelineOfAStandby checks that a standby reports the timeline of the WAL that it has, and not the timeline that
// its walreceiver or its control file shows.
func TestTimelineOfAStandby(t *testing.T) {
	full.Only(t)
	a := pgtest.Primary(t)
	b := pgtest.Clone(t, a, pgtest.Epoch(1))
	c := pgtest.Clone(t, a, pgtest.Epoch(1))
	a.Stop(syscall.SIGINT)
	want := b.Eventually("settles", func(o pgmanager.Observation) bool { return o.Settled && o.Receiver == nil })
	c.Eventually("settles", func(o pgmanager.Observation) bool {
		return o.Settled && o.Receiver == nil && o.Position == want.Position
	})
	require.EqualValues(t, 2, want.Timeline)
	c.SQL("SELECT pg_wal_replay_pause()")
	b.Must(b.Applier.ClearUpstream(b.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	b.Promote()
	_, _, fork := b.PromotionPoint()
	c.SQL("SELECT pg_wal_replay_resume()")
	c.Follow(b, pgtest.Epoch(2))
	c.Eventually("is on the new timeline", func(o pgmanager.Observation) bool {
		return o.Timeline == 3 && o.Position > fork
	})
	c.Must(c.Applier.ClearUpstream(c.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	o := c.Observe()
	if o.Receiver != nil || o.Timeline != 3 {
		t.Fatalf("without a receiver: %+v", o)
	}
}

func TestObservationHasOldestPreparedTransaction(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("ALTER SYSTEM SET max_prepared_transactions = 5")
	p.Stop(syscall.SIGINT)
	p.Start()
	p.Promote()
	p.SQL("BEGIN; PREPARE TRANSACTION 'x'")
	if o := p.Observe(); o.OldestPrepared == nil || time.Since(*o.OldestPrepared).Abs() > time.Minute {
		t.Errorf("with a prepared transaction: %v", o.OldestPrepared)
	}
	p.SQL("ROLLBACK PREPARED 'x'")
	if o := p.Observe(); !o.Reachable || o.OldestPrepared != nil {
		t.Errorf("without a prepared transaction: %+v", o)
	}
}

func TestFirstObservationAfterARestartSucceeds(t *testing.T) {
	p := pgtest.Primary(t)
	require.True(t, p.Observe().Reachable)
	p.Must(p.Cmd.Process.Signal(syscall.SIGINT)) // Stop would also close the monitoring session.
	p.Must(p.Cmd.Wait())
	p.Launch()
	p.Must(poll.Until(p.Ctx(), poll.Interval, func() (bool, error) {
		return p.Sessions.Exec(p.Ctx(), "query the new server", "SELECT") == nil, nil
	}))
	o := p.Monitor.Observe(p.Ctx())
	require.True(t, o.Reachable, o.Reason)
}

func TestObservationIsPlannedOnce(t *testing.T) {
	p := pgtest.Primary(t)
	for range 10 {
		p.Observe()
	}
	var plans int
	const query = "SELECT custom_plans FROM pg_prepared_statements WHERE statement = $1"
	p.Must(p.Sessions.Monitoring.Conn.QueryRow(p.Ctx(), query, pgmanager.ObserveSQL).Scan(&plans))
	if plans != 0 {
		t.Errorf("planned %d times", plans)
	}
}

// TestStandbyWithIncompleteLastRecordFollowsPrimary checks that a former primary can follow the new primary after it
// crashed in the middle of a record that continues in the next WAL segment. It requests that segment, which the new
// primary has not started yet.
func TestStandbyWithIncompleteLastRecordFollowsPrimary(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	pid := pgtest.Value[int](p, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'")
	bgwriter, err := os.FindProcess(pid)
	p.Must(err)
	p.Must(bgwriter.Signal(syscall.SIGSTOP)) // The background writer would write WAL.
	for pgtest.Value[int](p, "SELECT 16777216 - (pg_current_wal_insert_lsn() - '0/0'::pg_lsn) % 16777216") > 1<<20 {
		p.SQL("SELECT pg_logical_emit_message(true, 'test', repeat('x', 1000000))")
	}
	at, err := p.Server.MarkWAL(p.Ctx())
	p.Must(err)
	s.Eventually("has all WAL", func(o pgmanager.Observation) bool { return o.ReceiveLSN >= at && o.ReplayLSN >= at })
	s.Must(s.Applier.ClearUpstream(s.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	next := pgtest.Value[string](p, "SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 1048576)")
	p.SQL("SELECT pg_logical_emit_message(true, 'test', repeat('x', 1500000))")
	p.Must(errors.Join(p.Cmd.Process.Signal(syscall.SIGQUIT), bgwriter.Signal(syscall.SIGCONT)))
	p.Stop(syscall.SIGQUIT)
	if err := os.Remove(filepath.Join(p.Host.DataDir, "pg_wal", next)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	s.Promote()
	s.Must(s.State.SetLineage(nil))

	p.Start()
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	p.Follow(s, pgtest.Epoch(2))
	torn := p.Eventually("waits for the rest of the record", func(o pgmanager.Observation) bool { return o.Torn })
	p.Must(pgmanager.SwitchRemoteWAL(p.Ctx(), p.Sessions, s.Upstream(p, pgtest.Epoch(2)), torn.Receiver.StartLSN))
	at, err = s.Server.MarkWAL(s.Ctx())
	s.Must(err)
	p.Eventually("follows", func(o pgmanager.Observation) bool {
		// PostgreSQL 15 exits when it finds the record incomplete, and requests the whole record after a restart.
		if !o.Running {
			p.Stop(syscall.SIGQUIT)
			p.Start()
		}
		return o.ReceiveLSN >= at && o.ReplayLSN >= at && !o.Torn
	})
}

// TestServerLog checks that the server uses the configured logging parameters, that a clone retains the old log, and
// that an unwritable log directory does not prevent a start.
func TestServerLog(t *testing.T) {
	full.Only(t)
	enableCollector := func(c *host.Config) {
		c.Parameters["logging_collector"], c.Parameters["log_destination"] = "on", "csvlog"
	}
	p := pgtest.Primary(t, enableCollector)
	s := pgtest.NewNode(t, enableCollector)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{pgformat.SlotName(s.Member())})
	p.Must(err)
	up := p.Upstream(s, pgtest.Epoch(1))
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
	s.Follow(p, pgtest.Epoch(1))
	path, format := settings.FindServerLog(s.Host.Account, s.Host.DataDir, s.Host.ServerLogFile)
	if format != "csvlog" || filepath.Dir(path) != filepath.Join(s.Dir, "log", "log") {
		t.Errorf("logs to %s, %s", path, format)
	}
	s.Stop(syscall.SIGINT)
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(before), "LOG,00000,")
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
	if b, err := os.ReadFile(path); err != nil || string(b) != string(before) {
		t.Errorf("after a clone: %v, %d bytes of %d", err, len(b), len(before))
	}

	p.Stop(syscall.SIGINT)
	logs := filepath.Join(p.Dir, "log", "log")
	p.Must(os.RemoveAll(logs))
	p.Must(os.WriteFile(logs, nil, 0o600))
	p.Start()
	p.Eventually("reports that it runs without the logging collector", func(o pgmanager.Observation) bool {
		return strings.Contains(strings.Join(view.SettingWarnings(o.Conditions), ""), "without its logging collector")
	})
	if got := pgtest.Value[string](p, "SHOW logging_collector"); got != "off" {
		t.Errorf("the collector is %s", got)
	}
}

func TestObservationNamesTheHeadOfALockQueue(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.t (n int)")
	var waiters sync.WaitGroup
	defer waiters.Wait()
	startWaiter := func(sql string) {
		c := connectAsApplication(t, p)
		waiters.Go(func() {
			defer pgxutil.Close(c)
			_, _ = c.Exec(t.Context(), sql) // The statement only has to wait.
		})
	}
	holder := connectAsApplication(t, p)
	defer pgxutil.Close(holder)
	_, err := holder.Exec(t.Context(), "BEGIN; SELECT pg_advisory_lock(1); TABLE public.t")
	p.Must(err)
	startWaiter("SELECT pg_advisory_lock(1)")
	startWaiter("ALTER TABLE public.t ADD note text")
	p.Eventually("has a waiter", func(o pgmanager.Observation) bool { return o.Sessions.WaitingForLocks == 1 })
	for range 4 {
		startWaiter("TABLE public.t")
	}
	o := p.Eventually("has a queue", func(o pgmanager.Observation) bool { return o.Conditions.Has(fsm.LockQueue) })
	login := holder.Config().User + " " + holder.Config().Database
	require.Equal(t, fsm.LockQueue.With(int(holder.PgConn().PID()), login), o.Conditions.Find(fsm.LockQueue))
	require.Equal(t, 5, o.Sessions.WaitingForLocks)
	require.GreaterOrEqual(t, o.Sessions.Open, 7)
	require.Equal(t, pgtest.Value[int](p, "SELECT current_setting('max_connections')::int - 3"), o.Sessions.Limit)
	log, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	require.Regexp(t, strings.ReplaceAll(login, " ", "@")+` LOG:  process \d+ still waiting for`, string(log))
}

func TestStartupProcessIsNotNamedAsASession(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.t (n int)")
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Eventually("streams", pgtest.IsStreaming)
	var waiters sync.WaitGroup
	defer waiters.Wait()
	holder := connectAsApplication(t, p)
	defer func() {
		_, _ = holder.Exec(t.Context(), "COMMIT") // This ends the waiters.
		pgxutil.Close(holder)
	}()
	_, err := holder.Exec(t.Context(), "BEGIN; LOCK public.t; SELECT pg_switch_wal()")
	p.Must(err)
	s.Eventually("has replayed the lock", func(pgmanager.Observation) bool {
		return pgtest.Value[bool](s, "SELECT EXISTS (SELECT FROM pg_locks WHERE mode = 'AccessExclusiveLock')")
	})
	for range 5 {
		c := connectAsApplication(t, s)
		waiters.Go(func() {
			defer pgxutil.Close(c)
			_, _ = c.Exec(t.Context(), "TABLE public.t") // The statement only has to wait.
		})
	}
	o := s.Eventually("has a queue", func(o pgmanager.Observation) bool {
		return o.Conditions.Has(fsm.LockQueue, fsm.ReplayedLockQueue)
	})
	require.Equal(t, fsm.ReplayedLockQueue.With(), o.Conditions.Find(fsm.LockQueue, fsm.ReplayedLockQueue))
}

func connectAsApplication(t *testing.T, n *pgtest.Node) *pgx.Conn {
	t.Helper()
	c, err := n.Sessions.Connect(t.Context(), func(cfg *pgx.ConnConfig) {
		cfg.RuntimeParams["application_name"] = "shop"
	})
	n.Must(err)
	return c
}
