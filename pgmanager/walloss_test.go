package pgmanager

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// TestWALLoss damages WAL that a standby has flushed and not replayed, and checks each kind of evidence alone.
func TestWALLoss(t *testing.T) {
	p := primary(t)
	s := clone(t, p, epoch(1))
	s.cfg.Parameters["recovery_min_apply_delay"] = "1h"
	detached := Conf{Phase: pgconf.Members, Nodes: everyone}
	follows, up := detached, p.upstream(s, epoch(1))
	follows.Upstream = &up
	s.apply(follows)
	p.sql("CREATE TABLE public.t (a int)")
	p.sql("SELECT pg_switch_wal()")
	p.sql("INSERT INTO public.t VALUES (1)")
	earlier := p.answer().Position
	p.sql("SELECT pg_switch_wal()")
	p.sql("INSERT INTO public.t VALUES (2)")
	late := p.answer().Position
	p.sql("INSERT INTO public.t VALUES (3)")
	last := p.answer().Position
	s.eventually("has recorded its flush position", func(Observation) bool {
		l, err := s.Local()
		return err == nil && l.Flushed.LSN >= last && l.Flushed.Boot != ""
	})
	s.must(s.ClearUpstream(s.ctx(), detached))
	o := s.answer()
	segment := func(at fsm.LSN) string {
		return filepath.Join(s.cfg.DataDir, walDir, pgconf.SegmentName(o.Timeline, at, o.segmentSize))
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
	recorded, sameBoot := FlushRecord{Timeline: o.Timeline, LSN: last}, FlushRecord{Boot: bootID()}
	afterPowerCut := FlushRecord{Boot: "an earlier boot"}
	for _, tc := range []struct {
		name     string
		damage   damage
		received fsm.LSN // The value is 0 after a restart of PostgreSQL.
		record   FlushRecord
		isLost   bool
	}{
		{"intact", none, o.ReceiveLSN, recorded, false},
		{"intact after a restart", none, 0, sameBoot, false},
		{"the postmaster knows its flush position", damage{late, flip}, o.ReceiveLSN, FlushRecord{}, true},
		{"the last segment is missing", damage{late, remove}, 0, recorded, true},
		{"the last segment is truncated", damage{late, os.Truncate}, 0, recorded, true},
		{"records follow a gap", damage{late, flip}, 0, sameBoot, true},
		{"a power cut tore the last segment", damage{late, flip}, 0, afterPowerCut, false},
		{"an earlier segment is damaged", damage{earlier, flip}, 0, afterPowerCut, true},
		{"an earlier segment is missing", damage{earlier, remove}, 0, afterPowerCut, true},
	} {
		file := segment(tc.damage.at)
		original, err := os.ReadFile(file)
		s.must(err)
		s.must(tc.damage.change(file, int64(uint64(tc.damage.at)%o.segmentSize)))
		s.must(s.change(func(l *Local) error { l.Flushed = tc.record; return nil }))
		o.ReceiveLSN = tc.received
		_, end, err := s.WALEnd(o)
		s.must(err)
		extent, err := s.WALExtent(o, end)
		s.must(err)
		if isLost := !extent.Reaches(end, extent.Expected); isLost != tc.isLost {
			t.Errorf("%s: the WAL ends at %s: %+v", tc.name, end, extent)
		}
		o.ReceiveLSN = last
		_ = os.Rename(file+".away", file) // Only some cases have moved the file.
		s.must(os.WriteFile(file, original, 0o600))
	}
}

// TestSummarizeWALFindsLastCommit checks that Matriarch's own transactions do not count as commits of clients.
func TestSummarizeWALFindsLastCommit(t *testing.T) {
	p := primary(t)
	p.sql("SELECT pg_switch_wal()")
	p.sql("CREATE TABLE public.t (a int)")
	for _, statement := range []string{
		"INSERT INTO public.t VALUES (1)",
		"SELECT pg_logical_emit_message(true, 'outbox', 'event')",
		"INSERT INTO public.t SELECT 2 FROM pg_logical_emit_message(true, 'matriarch', 'probe')",
	} {
		before := p.answer().Position
		p.sql(statement)
		after := p.answer().Position
		p.sql("SELECT pg_switch_wal()")
		_, err := p.Mark(p.ctx())
		p.must(err)
		p.Try(p.ctx(), true, func() {})
		s, err := p.SummarizeWAL(p.ctx())
		if err != nil || s.LastCommit <= before || s.LastCommit > after || s.End <= after {
			t.Errorf("%s committed in (%s, %s]: %+v, %v", statement, before, after, s, err)
		}
	}
	p.end(syscall.SIGINT)
	s, err := p.SummarizeWAL(p.ctx())
	if err != nil || !s.Extent.Reaches(s.End, s.Extent.Expected) || s.LastCommit >= s.End {
		t.Errorf("after a shutdown: %+v, %v", s, err)
	}
}

// TestHotCopyIsOlder checks that a copy of a data directory counts only if its server was shut down.
func TestHotCopyIsOlder(t *testing.T) {
	s := clone(t, primary(t), epoch(1))
	for _, step := range []struct {
		name    string
		signal  syscall.Signal
		isOlder bool
	}{{"shut down", syscall.SIGINT, false}, {"crashed", syscall.SIGQUIT, true}} {
		s.answer()
		s.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
		s.end(step.signal)
		original := s.cfg.DataDir + "-" + step.name
		s.must(os.Rename(s.cfg.DataDir, original))
		s.must(exec.CommandContext(t.Context(), "cp", "-a", original, s.cfg.DataDir).Run())
		if s.directoryIdentity() == "" {
			t.Skip("the file system does not record when a file was created")
		}
		s.start()
		if l, err := s.Local(); err != nil || l.Older != step.isOlder {
			t.Errorf("a copy of a server that was %s: %+v, %v", step.name, l, err)
		}
	}
}

// TestShortenedPrimaryKeepsEvidenceOfLoss checks that new WAL does not hide that a primary has lost earlier WAL.
func TestShortenedPrimaryKeepsEvidenceOfLoss(t *testing.T) {
	p := primary(t)
	timeline := p.answer().Flushed.Timeline
	p.must(p.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: epoch(1)}))
	isOlder := func() bool {
		p.answer()
		l, err := p.Local()
		p.must(err)
		return l.Older
	}
	for _, tc := range []struct {
		name        string
		maintenance uint64
		trust       func() error
	}{
		{"the end of a maintenance", 1, func() error { return p.SetFree(0) }},
		{"an election", 0, func() error { return p.SetLineage(map[fsm.Timeline]fsm.Epoch{timeline: epoch(2)}) }},
	} {
		p.must(p.SetFree(tc.maintenance))
		if isOlder() {
			t.Fatalf("before %s: an intact primary is marked as older", tc.name)
		}
		once := p.answer().Flushed.LSN + 100_000
		p.must(p.change(func(l *Local) error { l.Flushed = FlushRecord{Timeline: timeline, LSN: once}; return nil }))
		if !isOlder() {
			t.Fatalf("before %s: a primary behind its own record is not marked", tc.name)
		}
		p.sql("DROP TABLE IF EXISTS public.t; CREATE TABLE public.t AS SELECT generate_series(1, 10000)")
		p.eventually("has recorded a later position", func(Observation) bool {
			l, err := p.Local()
			return err == nil && l.Flushed.LSN > once
		})
		if !isOlder() {
			t.Errorf("before %s: new WAL has removed the mark", tc.name)
		}
		// The record now says that the shortened primary ran in a copy, and that the original has been put back.
		p.must(p.change(func(l *Local) error { l.Copy, l.Directory = "a copy", p.directoryIdentity(); return nil }))
		p.answer()
		p.aging <- struct{}{} // keepAge writes in the background, and holds this semaphore meanwhile.
		<-p.aging
		if !isOlder() {
			t.Errorf("before %s: the return of the original has hidden that the copy took writes", tc.name)
		}
		p.must(tc.trust())
		p.eventually("is trusted after "+tc.name, func(Observation) bool { return !isOlder() })
	}
}
