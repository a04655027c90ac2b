package pgmanager_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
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
	if !o.InRecovery || o.Timeline != 1 || o.SystemID != id || o.Position == 0 || o.Position != o.ReplayLSN ||
		o.Receiver != nil {
		t.Fatalf("fresh standby: %+v", o)
	}
	if _, _, _, err := n.Server.PromotionPoint(n.Monitor.Observe(n.Ctx())); err == nil {
		t.Fatal("a standby has a promotion point")
	}
	n.Promote()
	tl, parent, fork := n.PromotionPoint()
	if tl != 2 || parent != 1 || fork < o.Position {
		t.Fatalf("the promotion created timeline %d from %d at %s; the standby was at %s", tl, parent, fork, o.Position)
	}
	p := n.Observe()
	if p.InRecovery || p.Timeline != 2 || p.Position < fork || p.Version.Major() != n.Host.Tools().Version.Major() ||
		p.PostmasterStart.IsZero() {
		t.Fatalf("primary: %+v", p)
	}
}

// TestFirstCommitIgnoresCollationWarning checks that the first commit succeeds although PostgreSQL starts every session
// with a warning, as it does after an update of the C library.
func TestFirstCommitIgnoresCollationWarning(t *testing.T) {
	p := pgtest.Primary(t)
	if p.Host.Tools().Version.Major() < 15 {
		t.Skip("this version does not record a database's collation version")
	}
	p.SQL("UPDATE pg_database SET datcollversion = 'of an old system'")
	if _, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1)); err != nil {
		t.Fatal(err)
	}
}

func TestFirstCommitWaitsForTheStandby(t *testing.T) {
	p := pgtest.Primary(t)
	alone, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
	p.Must(err)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Stop(3) // SIGQUIT
	syncNames := pgformat.SyncNames(1, []string{pgformat.AppName(s.Member(), pgtest.Epoch(1))})
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: syncNames})
	p.Must(p.Server.ArmSynchronousCommit(p.Ctx()))
	if err := p.InterruptFirstCommit(pgtest.Epoch(1)); !errors.Is(err, pgmanager.ErrNotConfirmed) {
		t.Fatalf("without a standby: %v", err)
	}
	type result struct {
		lsn fsm.LSN
		err error
	}
	done := make(chan result, 1)
	go func() {
		lsn, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
		done <- result{lsn, err}
	}()
	s.Follow(p, pgtest.Epoch(1))
	r := <-done
	if r.err != nil || r.lsn <= alone {
		t.Fatalf("with the standby back: %+v", r)
	}
	s.Eventually("has the commit that it acknowledged", func(o pgmanager.Observation) bool {
		return o.Position >= r.lsn
	})

	// If an operator cancels the waiting backend, it commits with a warning. That is not an acknowledgement either.
	s.Stop(3)
	go func() {
		_, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(1))
		done <- result{err: err}
	}()
	for {
		p.SQL("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		select {
		case r := <-done:
			if !errors.Is(r.err, pgmanager.ErrNotConfirmed) {
				t.Fatalf("cancelled wait: %v", r.err)
			}
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// TestPrimaryWithoutTransactionIDs checks that the steps of a promotion work on a server that refuses transaction IDs,
// and that the wraparound is measured.
func TestPrimaryWithoutTransactionIDs(t *testing.T) {
	p := pgtest.Primary(t)
	if s, err := forecast.Measure(p.Ctx(), p.Instance); err != nil || s.CheckWraparound() != nil ||
		s.Blocker.Kind != "" || s.SlotWALLimit >= 0 || s.FreeBytes <= 0 {
		t.Fatalf("a new server: %+v, %v", s, err)
	}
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

	if _, err := p.Server.FirstCommit(p.Ctx(), pgtest.Epoch(2)); !errors.Is(err, pgmanager.ErrNoTransactionIDs) {
		t.Errorf("first commit: %v", err)
	}
	before := p.Observe().Flushed.LSN
	if at, err := p.Server.MarkWAL(p.Ctx()); err != nil || at < before {
		t.Errorf("the mark is at %s, but %s was flushed: %v", at, before, err)
	}
	p.Eventually("flushes the mark", func(o pgmanager.Observation) bool { return o.Flushed.LSN > before })
	_, _, err = p.Server.SwitchWAL(p.Ctx())
	p.Must(err)
	p.Must(p.Roles.Ensure(p.Ctx()))

	s, err := forecast.Measure(p.Ctx(), p.Instance)
	want := fsm.Conditions{fsm.IDsExhausted.With(s.Transactions.Database, false, "slot", "old")}
	if err != nil || !slices.Equal(s.CheckWraparound(), want) || !slices.Equal(s.OldSlots, []string{"old"}) {
		t.Errorf("%+v, %v", s, err)
	}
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
		if err := bystander.Ping(s.Ctx()); err != nil {
			t.Errorf("%s: a session that did not block replay was terminated: %v", name, err)
		}
		pgxutil.Close(bystander)
	}
}

func splitStatements(s string) (out []string) {
	for q := range strings.SplitSeq(s, ";") {
		out = append(out, q)
	}
	return out
}
