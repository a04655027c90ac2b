package pgmanager_test

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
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

// TestOlderCopyIsDetected checks that an older copy of the data directory is flagged until it has caught up with the
// primary, and that a restart alone does not set the flag.
func TestOlderCopyIsDetected(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	withoutUpstream := settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone}
	withUpstream := withoutUpstream
	up := p.Upstream(s, pgtest.Epoch(1))
	withUpstream.Upstream = &up
	catchUp := func() {
		t.Helper()
		s.Apply(withUpstream)
		at, err := p.Server.MarkWAL(p.Ctx()) // An idle primary would send nothing for a while.
		s.Must(err)
		s.Eventually("has all WAL", func(o pgmanager.Observation) bool {
			return pgmanager.HasAllWAL(o) && o.ReceiveLSN >= at
		})
	}
	expectOlderCopy := func(when string, want bool) {
		t.Helper()
		s.Observe()
		l, err := s.State.Read()
		s.Must(err)
		if l.IsOlderCopy != want {
			t.Fatalf("%s: older %v, want %v (%+v)", when, l.IsOlderCopy, want, l)
		}
	}
	awaitState := func(what string, ok func(l host.LocalState) bool) {
		t.Helper()
		s.Eventually(what, func(pgmanager.Observation) bool {
			l, err := s.State.Read()
			s.Must(err)
			return ok(l)
		})
	}
	catchUp()
	expectOlderCopy("cloned", false)
	s.Stop(syscall.SIGINT)
	dir, former := s.Host.DataDir, s.Host.DataDir+"-former"
	out, err := exec.CommandContext(t.Context(), "cp", "-a", dir, former).CombinedOutput()
	require.NoError(t, err, "copy the data directory: %s", out)
	s.Start()
	catchUp()
	expectOlderCopy("restarted", false)
	p.SQL("CHECKPOINT")
	p.SQL("CREATE TABLE public.t (a int)")
	catchUp()
	s.Eventually("has replayed the checkpoint", func(o pgmanager.Observation) bool {
		return o.ReplayLSN == o.ReceiveLSN
	})
	before, err := s.State.Read()
	s.Must(err)
	locked, release := make(chan struct{}), make(chan struct{})
	// This update holds the store's lock, as it would on a disk that hangs.
	go s.State.Update(func(*host.LocalState) error {
		close(locked)
		<-release
		return context.Canceled
	})
	<-locked
	s.SQL("CHECKPOINT")
	s.Observe()
	s.Observe()
	close(release)
	awaitState("the latest checkpoint is recorded", func(l host.LocalState) bool {
		return l.Checkpoint > before.Checkpoint
	})
	expectOlderCopy("in use", false)
	s.Apply(withoutUpstream)
	s.Stop(syscall.SIGQUIT)

	s.Must(os.Rename(dir, dir+"-newer"))
	s.Must(os.Rename(former, dir))
	s.Start()
	expectOlderCopy("another copy", true)
	s.Stop(syscall.SIGINT)
	s.Start()
	expectOlderCopy("another copy, restarted", true)
	s.Stop(syscall.SIGINT)
	s.Must(os.Rename(dir, former))
	s.Must(os.Rename(dir+"-newer", dir))
	s.Start()
	awaitState("has its original data directory again", func(l host.LocalState) bool { return !l.IsOlderCopy })
	s.Stop(syscall.SIGINT)
	s.Must(os.Rename(dir, dir+"-newer"))
	s.Must(os.Rename(former, dir))
	s.Start()
	expectOlderCopy("the copy again", true)
	catchUp()
	awaitState("caught up", func(l host.LocalState) bool { return !l.IsOlderCopy })
	s.Stop(syscall.SIGQUIT)
	s.Start()
	expectOlderCopy("caught up and restarted", false)
}

// TestRewindIsNoOlderCopy checks that the checkpoint may move backwards only while a rewound server catches up.
func TestRewindIsNoOlderCopy(t *testing.T) {
	s := pgtest.Clone(t, pgtest.Primary(t), pgtest.Epoch(1))
	rewind := &host.Unfinished{Kind: "rewind"}
	for _, unfinished := range []*host.Unfinished{rewind, {Kind: "clone", OldDataIntact: true}, nil} {
		s.Must(s.State.Update(func(l *host.LocalState) error {
			l.Checkpoint, l.Unfinished = 1<<40, unfinished
			l.IsOlderCopy, l.OlderCopyID = false, ""
			return nil
		}))
		if o := s.Observe(); !o.Reachable {
			t.Fatalf("the server did not answer: %+v", o)
		}
		l, err := s.State.Read()
		require.NoError(t, err, "unfinished %+v", unfinished)
		require.Equal(t, unfinished != rewind, l.IsOlderCopy, "unfinished %+v", unfinished)
	}
}

// TestCopyOfCrashedServerIsFlagged checks that a copy of a data directory is trusted only if its server was shut down
// cleanly.
func TestCopyOfCrashedServerIsFlagged(t *testing.T) {
	full.Only(t)
	s := pgtest.Clone(t, pgtest.Primary(t), pgtest.Epoch(1))
	for _, step := range []struct {
		name    string
		signal  syscall.Signal
		isOlder bool
	}{{"shut down", syscall.SIGINT, false}, {"crashed", syscall.SIGQUIT, true}} {
		s.Observe()
		s.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
		s.Stop(step.signal)
		original := s.Host.DataDir + "-" + step.name
		s.Must(os.Rename(s.Host.DataDir, original))
		s.Must(exec.CommandContext(t.Context(), "cp", "-a", original, s.Host.DataDir).Run())
		if pgmanager.DirectoryIdentity(s.Loss()) == "" {
			t.Skip("the file system does not record when a file was created")
		}
		s.Start()
		l, err := s.State.Read()
		require.NoError(t, err, "a copy of a server that was %s", step.name)
		require.Equal(t, step.isOlder, l.IsOlderCopy, "%s: %+v", step.name, l)
	}
}

// TestShortenedPrimaryKeepsEvidenceOfLoss checks that new WAL does not hide that a primary has lost earlier WAL.
func TestShortenedPrimaryKeepsEvidenceOfLoss(t *testing.T) {
	p := pgtest.Primary(t)
	timeline := p.Observe().Flushed.Timeline
	p.Must(p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: pgtest.Epoch(1)}))
	isOlder := func() bool {
		p.Observe()
		l, err := p.State.Read()
		p.Must(err)
		return l.IsOlderCopy
	}
	for _, tc := range []struct {
		name        string
		maintenance uint64
		trust       func() error
	}{
		{"the end of maintenance mode", 1, func() error { return p.State.SetMaintenanceIndex(0) }},
		{
			"an election",
			0, func() error { return p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: pgtest.Epoch(2)}) },
		},
	} {
		p.Must(p.State.SetMaintenanceIndex(tc.maintenance))
		if isOlder() {
			t.Fatalf("before %s: an intact primary is marked as older", tc.name)
		}
		flushedBefore := p.Observe().Flushed.LSN + 100_000
		p.Must(p.State.Update(func(l *host.LocalState) error {
			l.Flushed = host.FlushRecord{Timeline: timeline, LSN: flushedBefore}
			return nil
		}))
		if !isOlder() {
			t.Fatalf("before %s: a primary behind its own record is not marked", tc.name)
		}
		p.SQL("DROP TABLE IF EXISTS public.t; CREATE TABLE public.t AS SELECT generate_series(1, 10000)")
		p.Eventually("has recorded a later position", func(pgmanager.Observation) bool {
			l, err := p.State.Read()
			return err == nil && l.Flushed.LSN > flushedBefore
		})
		if !isOlder() {
			t.Errorf("before %s: new WAL has removed the mark", tc.name)
		}
		// The record now says that the shortened primary ran in a copy, and that the original has been put back.
		p.Must(p.State.Update(func(l *host.LocalState) error {
			l.OlderCopyID, l.DirectoryID = "a copy", pgmanager.DirectoryIdentity(p.Loss())
			return nil
		}))
		p.Observe()
		// trackCheckpoint holds this semaphore while it writes in the background.
		p.Loss().CheckpointWrite() <- struct{}{}
		<-p.Loss().CheckpointWrite()
		if !isOlder() {
			t.Errorf("before %s: restoring the original directory has hidden that the copy accepted writes", tc.name)
		}
		p.Must(tc.trust())
		p.Eventually("is trusted after "+tc.name, func(pgmanager.Observation) bool { return !isOlder() })
	}
}

func TestFlushUpdateLastsUntilItIsCleared(t *testing.T) {
	n := pgtest.Primary(t)
	n.Eventually("has recorded a flush position", func(pgmanager.Observation) bool {
		_, err := os.Stat(n.State.FlushFilePath())
		return err == nil
	})
	n.Loss().FlushWrite() <- struct{}{} // No observation writes the file from now on.
	defer func() { <-n.Loss().FlushWrite() }()
	save := func(record host.FlushRecord) {
		l, err := n.State.Read()
		n.Must(err)
		n.Must(n.State.SaveFlushUpdate(host.FlushUpdate{Revision: l.Revision, Record: record}))
	}
	check := func(when string, want host.FlushRecord) {
		t.Helper()
		restarted, err := pgmanager.New(n.Host.Config, slog.New(slog.DiscardHandler))
		n.Must(err)
		for _, m := range []*pgmanager.Instance{n.Instance, restarted} {
			if l, err := m.State.Read(); err != nil || l.Flushed != want {
				t.Errorf("%s: %+v, %v; want %+v", when, l.Flushed, err, want)
			}
		}
	}
	n.Loss().CheckpointWrite() <- struct{}{} // No observation changes local.json either.
	defer func() { <-n.Loss().CheckpointWrite() }()
	record := host.FlushRecord{Timeline: 2, LSN: 1 << 40, BootID: pgwal.BootID()}
	save(record)
	check("after an update", record)
	n.Must(n.State.SetMaintenanceIndex(0))
	n.Must(os.WriteFile(n.State.FlushFilePath(), nil, 0o600))
	check("after another change and a power cut", record)
	save(host.FlushRecord{Timeline: 2, LSN: 1 << 41})
	n.Must(n.State.Update(func(l *host.LocalState) error { l.Flushed = host.FlushRecord{}; return nil }))
	check("after the record was cleared", host.FlushRecord{})
}
