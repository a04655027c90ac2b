package pgmanager_test

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/agent/forecast"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/wraparound"
)

func TestPromotionPoint(t *testing.T) {
	n := pgtest.NewNode(t)
	id, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	n.Start()
	o := n.Eventually("settles", func(o pgmanager.Observation) bool { return o.Settled })
	require.True(t, o.InRecovery, "fresh standby: %+v", o)
	require.EqualValues(t, 1, o.Timeline, "fresh standby")
	require.Equal(t, id, o.SystemID, "fresh standby")
	require.NotZero(t, o.Position, "fresh standby")
	require.Equal(t, o.ReplayLSN, o.Position, "fresh standby")
	require.Nil(t, o.Receiver, "fresh standby")
	_, _, _, err = n.Server.PromotionPoint(n.Monitor.Observe(n.Ctx()))
	require.Error(t, err, "a standby has a promotion point")
	n.Promote()
	tl, parent, fork := n.PromotionPoint()
	require.EqualValues(t, 2, tl)
	require.EqualValues(t, 1, parent)
	require.GreaterOrEqual(t, fork, o.Position)
	p := n.Observe()
	require.False(t, p.InRecovery, "primary: %+v", p)
	require.EqualValues(t, 2, p.Timeline, "primary")
	require.GreaterOrEqual(t, p.Position, fork, "primary")
	require.Equal(t, n.Host.Tools().Version.Major(), p.Version.Major(), "primary")
	require.False(t, p.PostmasterStart.IsZero(), "primary: %+v", p)
}

// TestFirstCommitIgnoresCollationWarning checks that the first commit succeeds although PostgreSQL starts every session
// with a warning, as it does after an update of the C library.
func TestFirstCommitIgnoresCollationWarning(t *testing.T) {
	p := pgtest.Primary(t)
	if p.Host.Tools().Version.Major() < 15 {
		t.Skip("this version does not record a database's collation version")
	}
	p.SQL("UPDATE pg_database SET datcollversion = 'of an old system'")
	err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
	require.NoError(t, err)
}

func TestFirstCommitWaitsForTheStandby(t *testing.T) {
	p := pgtest.Primary(t)
	p.Must(p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1)))
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Stop(3) // SIGQUIT
	syncNames := pgformat.SyncNames(1, []string{pgformat.AppName(s.Member(), pgtest.Epoch(1))})
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: syncNames})
	p.Must(p.Server.ArmSynchronousCommit(p.Ctx()))
	require.ErrorIs(t, p.InterruptFirstCommit(pgtest.Epoch(1)), pgmanager.ErrNotConfirmed, "without a standby")
	before, err := p.Server.MarkWAL(p.Ctx())
	p.Must(err)
	done := make(chan error, 1)
	commit := func() { done <- p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1)) }
	go commit()
	s.Follow(p, pgtest.Epoch(1))
	require.NoError(t, <-done, "with the standby back")
	s.Eventually("has the commit that it acknowledged", func(o pgmanager.Observation) bool {
		return o.Position > before
	})

	// If an operator cancels the waiting backend, it commits with a warning. That is not an acknowledgement either.
	s.Stop(3)
	go commit()
	for {
		p.SQL("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		select {
		case err := <-done:
			require.ErrorIs(t, err, pgmanager.ErrNotConfirmed, "cancelled wait")
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// TestPrimaryWithoutTransactionIDs checks that the steps of a promotion work on a server that refuses transaction IDs,
// and that the wraparound is measured.
func TestPrimaryWithoutTransactionIDs(t *testing.T) {
	p := pgtest.Primary(t)
	s, err := forecast.Measure(p.Ctx(), p.Instance)
	require.NoError(t, err, "a new server")
	require.Nil(t, s.CheckWraparound(), "a new server: %+v", s)
	require.Empty(t, s.Blocker.Kind, "a new server")
	require.True(t, s.SlotWALLimit < 0, "a new server: %+v", s)
	require.Positive(t, s.FreeBytes, "a new server")
	p.SQL(wraparound.CreateSlotSQL)
	p.Stop(syscall.SIGINT)
	dir, err := os.Stat(p.Host.DataDir)
	p.Must(err)
	var account *syscall.SysProcAttr
	if owner := dir.Sys().(*syscall.Stat_t); os.Getuid() == 0 {
		account = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}}
	}
	wraparound.Exhaust(t, p.Host.Tools().Dir, p.Host.DataDir, account)
	p.Start()
	p.Promote()

	err = p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(2))
	require.ErrorIs(t, err, pgmanager.ErrNoTransactionIDs, "first commit")
	before := p.Observe().Flushed.LSN
	if at, err := p.Server.MarkWAL(p.Ctx()); err != nil || at < before {
		t.Errorf("the mark is at %s, but %s was flushed: %v", at, before, err)
	}
	p.Eventually("flushes the mark", func(o pgmanager.Observation) bool { return o.Flushed.LSN > before })
	_, _, err = p.Server.SwitchWAL(p.Ctx())
	p.Must(err)
	p.Must(p.Roles.Ensure(p.Ctx()))

	s, err = forecast.Measure(p.Ctx(), p.Instance)
	want := fsm.Conditions{fsm.IDsExhausted.With(coded.Database(s.Transactions.Database), false, "slot", "old")}
	require.NoError(t, err)
	require.True(t, slices.Equal(s.CheckWraparound(), want), s)
	require.Equal(t, []string{"old"}, s.OldSlots)
}

// TestUnblockReplay checks that UnblockReplay terminates the sessions that block WAL replay, and no other sessions.
func TestUnblockReplay(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	p.SQL("CREATE TABLE public.t AS SELECT generate_series(1, 1000) AS a")
	p.SQL("CREATE TABLE public.other AS SELECT 1 AS a")
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Host.Parameters["max_standby_streaming_delay"] = "-1"
	up := p.Upstream(s, pgtest.Epoch(1))
	s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Upstream: &up})
	awaitReplay := func() {
		t.Helper()
		at := p.Observe().Position
		s.Eventually("has replayed it", func(o pgmanager.Observation) bool { return o.ReplayLSN >= at })
	}
	awaitReplay()
	openReader := func(begin, table string) *pgx.Conn {
		t.Helper()
		c, err := s.Sessions.Connect(s.Ctx())
		s.Must(err)
		t.Cleanup(func() { pgxutil.Close(c) })
		for _, q := range []string{begin, "SELECT count(*) FROM public." + table} {
			_, err = c.Exec(s.Ctx(), q)
			s.Must(err)
		}
		return c
	}
	for name, tc := range map[string]struct{ begin, change string }{
		"a delay": {"", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'; SELECT pg_reload_conf()"},
		"a lock":  {"BEGIN", "TRUNCATE public.t"},
		"a snapshot": {
			"BEGIN ISOLATION LEVEL REPEATABLE READ",
			"INSERT INTO public.t SELECT generate_series(1, 1000); DELETE FROM public.t; VACUUM public.t",
		},
		"both": {
			"BEGIN ISOLATION LEVEL REPEATABLE READ", "DROP TABLE public.t; CREATE TABLE public.t (a int)",
		},
		"a manual pause": {"", "SELECT pg_wal_replay_pause()"},
	} {
		var reader *pgx.Conn
		if tc.begin == "" {
			for _, q := range splitStatements(tc.change) {
				s.SQL(q)
			}
			p.SQL("INSERT INTO public.t VALUES (1)")
		} else {
			reader = openReader(tc.begin, "t")
			for _, q := range splitStatements(tc.change) {
				p.SQL(q)
			}
		}
		bystander := openReader("BEGIN", "other")
		at := p.Observe().Position
		s.Eventually("is blocked by "+name, func(o pgmanager.Observation) bool {
			return o.ReplayWaits != "" && o.ReceiveLSN >= at
		})
		s.Eventually("continues replay despite "+name, func(o pgmanager.Observation) bool {
			if o.ReplayLSN < at {
				_, err := s.Server.UnblockReplay(s.Ctx())
				s.Must(err)
			}
			return o.ReplayLSN >= at
		})
		if reader != nil && reader.Ping(s.Ctx()) == nil {
			t.Errorf("%s: the blocking session was not terminated", name)
		}
		require.NoError(t, bystander.Ping(s.Ctx()), name)
		pgxutil.Close(bystander)
	}
}

func splitStatements(s string) (out []string) {
	for q := range strings.SplitSeq(s, ";") {
		out = append(out, q)
	}
	return out
}

func TestArchiveCommandIsStaleUntilReload(t *testing.T) {
	p := pgtest.Primary(t)
	isStale := func() bool {
		stale, err := p.Server.IsArchiveCommandStale(p.Ctx(), "pgbackrest")
		p.Must(err)
		return stale
	}
	p.SQL("ALTER SYSTEM SET archive_command = 'true # for pgbackrest'")
	require.True(t, isStale())
	p.SQL("SELECT pg_reload_conf()")
	p.Eventually("has reloaded", func(pgmanager.Observation) bool { return !isStale() })
}
