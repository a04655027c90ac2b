package pgwal_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestWALEnd checks that the end of a standby's WAL is known long before it is replayed, even after a restart. Replay
// later ends exactly there.
func TestWALEnd(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Host.Parameters["recovery_min_apply_delay"] = "1h"
	follows := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	up := p.Upstream(s, pgtest.Epoch(1))
	follows.Upstream = &up
	s.Apply(follows)
	for range 3 { // This writes segments that end early, records that span many pages, and small records.
		p.SQL("CREATE TABLE IF NOT EXISTS public.t (a int, b text)")
		p.SQL("INSERT INTO public.t SELECT a, repeat('x', 1000) FROM generate_series(1, 9000) a")
		p.SQL("SELECT pg_switch_wal()")
	}
	p.SQL("CHECKPOINT")
	p.SQL("INSERT INTO public.t VALUES (0, 'last')")
	at := p.Observe().Position
	o := s.Eventually("has everything and waits",
		func(o pgmanager.Observation) bool { return o.ReceiveLSN >= at && o.ReplayWaits != "" })
	require.Equal(t, "1h", o.ReplayDelay, "a standby with a delay: %+v", o)
	require.LessOrEqual(t, o.ReplayLSN+30<<20, at, "a standby with a delay")
	require.False(t, o.Settled, "a standby with a delay: %+v", o)
	s.Must(s.Applier.ClearUpstream(s.Ctx(), settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}))
	findEnd := func(when string) fsm.LSN {
		t.Helper()
		o := s.Observe()
		tl, end, err := s.WAL.FindEnd(o.WALProgress())
		s.Must(err)
		require.EqualValues(t, 2, tl, when)
		require.GreaterOrEqual(t, end, at, when)
		require.LessOrEqual(t, o.ReplayLSN+30<<20, at, "%s: %+v", when, o.ReplayLSN)
		return end
	}
	end := findEnd("detached")
	s.Stop(syscall.SIGQUIT)
	s.Start()
	if o := s.Observe(); o.ReceiveLSN != 0 {
		t.Fatalf("a restarted server still reports a receive position: %+v", o)
	}
	if again := findEnd("restarted"); again != end {
		t.Fatalf("the WAL ended at %s, and after a restart at %s", end, again)
	}
	s.Host.Parameters["recovery_min_apply_delay"] = "0"
	s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	s.Eventually("has replayed it", func(o pgmanager.Observation) bool { return o.Settled && o.ReplayLSN == end })
}

// TestWALLoss damages WAL that a standby has flushed and not replayed, and checks each kind of evidence alone.
func TestWALLoss(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Host.Parameters["recovery_min_apply_delay"] = "1h"
	detached := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	follows, up := detached, p.Upstream(s, pgtest.Epoch(1))
	follows.Upstream = &up
	s.Apply(follows)
	p.SQL("CREATE TABLE public.t (a int)")
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("INSERT INTO public.t VALUES (1)")
	earlier := p.Observe().Position
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("INSERT INTO public.t VALUES (2)")
	late := p.Observe().Position
	p.SQL("INSERT INTO public.t VALUES (3)")
	last := p.Observe().Position
	s.Eventually("has recorded its flush position", func(pgmanager.Observation) bool {
		l, err := s.State.Read()
		return err == nil && l.Flushed.LSN >= last && l.Flushed.BootID != ""
	})
	s.Must(s.Applier.ClearUpstream(s.Ctx(), detached))
	o := s.Observe()
	segment := func(at fsm.LSN) string {
		return filepath.Join(s.Host.DataDir, host.WALDirName,
			pgformat.SegmentName(o.Timeline, at, o.WALProgress().SegmentSize))
	}
	type damage struct {
		at     fsm.LSN
		change func(file string, offset int64) error
	}
	flip := func(file string, offset int64) error {
		b, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		b[offset+10] ^= 0xff
		return os.WriteFile(file, b, 0o600)
	}
	remove := func(file string, _ int64) error { return os.Rename(file, file+".away") }
	none := damage{late, func(string, int64) error { return nil }}
	recorded, sameBoot := host.FlushRecord{Timeline: o.Timeline, LSN: last}, host.FlushRecord{BootID: pgwal.BootID()}
	afterPowerCut := host.FlushRecord{BootID: "an earlier boot"}
	for _, tc := range []struct {
		name     string
		damage   damage
		received fsm.LSN // The value is 0 after a restart of PostgreSQL.
		record   host.FlushRecord
		isLost   bool
	}{
		{"intact", none, o.ReceiveLSN, recorded, false},
		{"intact after a restart", none, 0, sameBoot, false},
		{"the postmaster knows its flush position", damage{late, flip}, o.ReceiveLSN, host.FlushRecord{}, true},
		{"the last segment is missing", damage{late, remove}, 0, recorded, true},
		{"the last segment is truncated", damage{late, os.Truncate}, 0, recorded, true},
		{"records follow a gap", damage{late, flip}, 0, sameBoot, true},
		{"a power cut tore the last segment", damage{late, flip}, 0, afterPowerCut, false},
		{"an earlier segment is damaged", damage{earlier, flip}, 0, afterPowerCut, true},
		{"an earlier segment is missing", damage{earlier, remove}, 0, afterPowerCut, true},
	} {
		file := segment(tc.damage.at)
		original, err := os.ReadFile(file)
		s.Must(err)
		s.Must(tc.damage.change(file, int64(uint64(tc.damage.at)%o.WALProgress().SegmentSize)))
		s.Must(s.State.Update(func(l *host.LocalState) error { l.Flushed = tc.record; return nil }))
		o.ReceiveLSN = tc.received
		_, end, err := s.WAL.FindEnd(o.WALProgress())
		s.Must(err)
		extent, err := s.WAL.FindExtent(o.WALProgress(), end)
		s.Must(err)
		if isLost := !extent.Reaches(end, extent.Expected); isLost != tc.isLost {
			t.Errorf("%s: the WAL ends at %s: %+v", tc.name, end, extent)
		}
		o.ReceiveLSN = last
		_ = os.Rename(file+".away", file) // Only some cases have moved the file.
		s.Must(os.WriteFile(file, original, 0o600))
	}
}

// TestSummarizeWALFindsLastCommit checks that Matriarch's own transactions do not count as commits of clients.
func TestSummarizeWALFindsLastCommit(t *testing.T) {
	p := pgtest.Primary(t)
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	p.SQL("SELECT pg_switch_wal()")
	p.SQL("CREATE TABLE public.t (a int)")
	p.SQL(`CREATE ROLE "` + p.Host.Account.Name + `" SUPERUSER LOGIN`) // StartUnmanaged logs in as this role.
	for _, statement := range []string{
		"INSERT INTO public.t VALUES (1)",
		"SELECT pg_logical_emit_message(true, 'outbox', 'event')",
		"INSERT INTO public.t SELECT 2 FROM pg_logical_emit_message(true, 'matriarch', 'probe')",
	} {
		before := p.Observe().Position
		p.SQL(statement)
		after := p.Observe().Position
		p.SQL("SELECT pg_switch_wal()")
		_, err := p.Server.MarkWAL(p.Ctx())
		p.Must(err)
		p.Monitor.Probe(p.Ctx(), true, func() {})
		if f := p.ClientProbe.Run(p.Ctx(), "postgres", true, pgformat.Passwords, func(fsm.ProbeStep) {}); !f.IsZero() {
			t.Fatalf("the client probe failed: %+v", f)
		}
		s, err := p.WAL.Summarize(p.Ctx())
		require.NoError(t, err, statement)
		require.Greater(t, s.LastCommit, before, "%s: %+v", statement, s)
		require.LessOrEqual(t, s.LastCommit, after, statement)
		require.Greater(t, s.End, after, statement)
	}
	p.Stop(syscall.SIGINT)
	s, err := p.WAL.Summarize(p.Ctx())
	require.NoError(t, err, "after a shutdown")
	require.True(t, s.Extent.Reaches(s.End, s.Extent.Expected), "after a shutdown: %+v", s)
	require.Less(t, s.LastCommit, s.End, "after a shutdown")

	// An adopted server may have a lower wal_level.
	hba := p.WriteFile("adopted_hba.conf", "local all all trust\nhost all all all trust\n")
	p.StartUnmanaged("-c", "wal_level=replica", "-c", "hba_file="+hba)
	p.SQL("INSERT INTO public.t VALUES (3)")
	after := p.Observe().Position
	if f := p.ClientProbe.Run(p.Ctx(), "postgres", true, pgformat.Passwords, func(fsm.ProbeStep) {}); !f.IsZero() {
		t.Fatalf("the client probe failed: %+v", f)
	}
	s, err = p.WAL.Summarize(p.Ctx())
	require.NoError(t, err)
	require.LessOrEqual(t, s.LastCommit, after, s)
	require.Greater(t, s.End, after)
}
