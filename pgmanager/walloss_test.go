package pgmanager_test

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestOlderCopyIsDetected: an older copy in the place of the data directory is known as one until it has everything that the primary has; a restart is none.
func TestOlderCopyIsDetected(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	alone := settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone}
	follows := alone
	up := p.Upstream(s, pgtest.Epoch(1))
	follows.Upstream = &up
	catchUp := func() {
		t.Helper()
		s.Apply(follows)
		at, err := p.Server.MarkWAL(p.Ctx()) // an idle primary would say nothing for a while
		s.Must(err)
		s.Eventually("has everything", func(o pgmanager.Observation) bool { return pgmanager.HasAllWAL(o) && o.ReceiveLSN >= at })
	}
	older := func(when string, want bool) {
		t.Helper()
		s.Answer()
		l, err := s.State.Read()
		s.Must(err)
		if l.IsOlderCopy != want {
			t.Fatalf("%s: older %v, want %v (%+v)", when, l.IsOlderCopy, want, l)
		}
	}
	recorded := func(what string, as func(l host.LocalState) bool) {
		t.Helper()
		s.Eventually(what, func(pgmanager.Observation) bool {
			l, err := s.State.Read()
			s.Must(err)
			return as(l)
		})
	}
	catchUp()
	older("cloned", false)
	s.End(syscall.SIGINT)
	dir, former := s.Host.DataDir, s.Host.DataDir+"-former"
	if out, err := exec.CommandContext(t.Context(), "cp", "-a", dir, former).CombinedOutput(); err != nil {
		t.Fatalf("copy the data directory: %v: %s", err, out)
	}
	s.Start()
	catchUp()
	older("restarted", false)
	p.SQL("CHECKPOINT")
	p.SQL("CREATE TABLE public.t (a int)")
	catchUp()
	s.Eventually("has replayed the checkpoint", func(o pgmanager.Observation) bool { return o.ReplayLSN == o.ReceiveLSN })
	before, err := s.State.Read()
	s.Must(err)
	hangs, answers := make(chan struct{}), make(chan struct{})
	go s.State.Update(func(*host.LocalState) error { // This update holds the store's lock, as it would on a disk that hangs.
		close(hangs)
		<-answers
		return context.Canceled
	})
	<-hangs
	s.SQL("CHECKPOINT")
	s.Answer()
	s.Answer()
	close(answers)
	recorded("the latest checkpoint is recorded", func(l host.LocalState) bool { return l.Checkpoint > before.Checkpoint })
	older("in use", false)
	s.Apply(alone)
	s.End(syscall.SIGQUIT)

	s.Must(os.Rename(dir, dir+"-newer"))
	s.Must(os.Rename(former, dir))
	s.Start()
	older("another copy", true)
	s.End(syscall.SIGINT)
	s.Start()
	older("another copy, restarted", true)
	s.End(syscall.SIGINT)
	s.Must(os.Rename(dir, former))
	s.Must(os.Rename(dir+"-newer", dir))
	s.Start()
	recorded("the right one is back", func(l host.LocalState) bool { return !l.IsOlderCopy })
	s.End(syscall.SIGINT)
	s.Must(os.Rename(dir, dir+"-newer"))
	s.Must(os.Rename(former, dir))
	s.Start()
	older("the copy again", true)
	catchUp()
	recorded("caught up", func(l host.LocalState) bool { return !l.IsOlderCopy })
	s.End(syscall.SIGQUIT)
	s.Start()
	older("caught up and restarted", false)
}

// TestHotCopyIsOlder checks that a copy of a data directory counts only if its server was shut down.
func TestHotCopyIsOlder(t *testing.T) {
	s := pgtest.Clone(t, pgtest.Primary(t), pgtest.Epoch(1))
	for _, step := range []struct {
		name    string
		signal  syscall.Signal
		isOlder bool
	}{{"shut down", syscall.SIGINT, false}, {"crashed", syscall.SIGQUIT, true}} {
		s.Answer()
		s.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
		s.End(step.signal)
		original := s.Host.DataDir + "-" + step.name
		s.Must(os.Rename(s.Host.DataDir, original))
		s.Must(exec.CommandContext(t.Context(), "cp", "-a", original, s.Host.DataDir).Run())
		if pgmanager.DirectoryIdentity(s.Loss()) == "" {
			t.Skip("the file system does not record when a file was created")
		}
		s.Start()
		if l, err := s.State.Read(); err != nil || l.IsOlderCopy != step.isOlder {
			t.Errorf("a copy of a server that was %s: %+v, %v", step.name, l, err)
		}
	}
}

// TestShortenedPrimaryKeepsEvidenceOfLoss checks that new WAL does not hide that a primary has lost earlier WAL.
func TestShortenedPrimaryKeepsEvidenceOfLoss(t *testing.T) {
	p := pgtest.Primary(t)
	timeline := p.Answer().Flushed.Timeline
	p.Must(p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: pgtest.Epoch(1)}))
	isOlder := func() bool {
		p.Answer()
		l, err := p.State.Read()
		p.Must(err)
		return l.IsOlderCopy
	}
	for _, tc := range []struct {
		name        string
		maintenance uint64
		trust       func() error
	}{
		{"the end of a maintenance", 1, func() error { return p.State.SetMaintenanceIndex(0) }},
		{"an election", 0, func() error { return p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: pgtest.Epoch(2)}) }},
	} {
		p.Must(p.State.SetMaintenanceIndex(tc.maintenance))
		if isOlder() {
			t.Fatalf("before %s: an intact primary is marked as older", tc.name)
		}
		once := p.Answer().Flushed.LSN + 100_000
		p.Must(p.State.Update(func(l *host.LocalState) error {
			l.Flushed = host.FlushRecord{Timeline: timeline, LSN: once}
			return nil
		}))
		if !isOlder() {
			t.Fatalf("before %s: a primary behind its own record is not marked", tc.name)
		}
		p.SQL("DROP TABLE IF EXISTS public.t; CREATE TABLE public.t AS SELECT generate_series(1, 10000)")
		p.Eventually("has recorded a later position", func(pgmanager.Observation) bool {
			l, err := p.State.Read()
			return err == nil && l.Flushed.LSN > once
		})
		if !isOlder() {
			t.Errorf("before %s: new WAL has removed the mark", tc.name)
		}
		// The record now says that the shortened primary ran in a copy, and that the original has been put back.
		p.Must(p.State.Update(func(l *host.LocalState) error {
			l.OlderCopyID, l.DirectoryID = "a copy", pgmanager.DirectoryIdentity(p.Loss())
			return nil
		}))
		p.Answer()
		p.Loss().CheckpointWrite() <- struct{}{} // trackCheckpoint writes in the background, and holds this semaphore meanwhile.
		<-p.Loss().CheckpointWrite()
		if !isOlder() {
			t.Errorf("before %s: the return of the original has hidden that the copy took writes", tc.name)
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
	n.Loss().CheckpointWrite() <- struct{}{} // Nor does any change local.json.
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
