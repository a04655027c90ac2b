package pgmanager

import (
	"syscall"
	"testing"

	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

// TestTrimWAL: a delayed standby that received more than the next primary follows it without a rewind, and never shows the rest.
func TestTrimWAL(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	next, late := clone(t, p, epoch(1)), clone(t, p, epoch(1))
	alone := Conf{Phase: pgconf.Members, Nodes: everyone}
	late.cfg.Parameters["recovery_min_apply_delay"] = "1h"
	late.follow(p, epoch(1))
	leave := func(s *node) {
		at := p.answer().Position
		s.eventually("has everything", func(o Observation) bool { return o.ReceiveLSN >= at })
		s.must(s.ClearUpstream(s.ctx(), alone))
	}
	p.sql("CREATE TABLE public.t AS SELECT 1 AS a")
	leave(next)
	p.sql("INSERT INTO public.t VALUES (10)")
	p.sql("SELECT pg_switch_wal()")
	p.sql("INSERT INTO public.t VALUES (100)")
	leave(late)
	next.promote()
	_, parent, fork := next.promotionPoint()
	next.sql("INSERT INTO public.t VALUES (1000)")

	contains(t, late.TrimWAL(late.ctx(), parent, fork), "stop it first")
	late.end(syscall.SIGINT)
	c, err := late.ControlData(late.ctx())
	late.must(err)
	late.must(late.TrimWAL(late.ctx(), parent, c.MinRecoveryEnd-8))
	if aside := late.AsidePaths(); len(aside) != 0 {
		t.Fatalf("WAL that is replayed was touched: %v", aside)
	}
	late.must(late.TrimWAL(late.ctx(), parent, fork))
	late.start()
	o := late.eventually("keeps its delay", func(o Observation) bool { return o.ReplayWaits != "" })
	if tl, end, err := late.WALEnd(o); err != nil || tl != parent || end != fork || len(late.AsidePaths()) != 1 {
		t.Fatalf("the WAL ends at %s on timeline %d, want %s on %d; set aside: %v; %v", end, tl, fork, parent, late.AsidePaths(), err)
	}
	late.cfg.Parameters["recovery_min_apply_delay"] = "0"
	late.follow(next, epoch(2))
	at := next.answer().Position
	late.eventually("follows the new timeline", func(o Observation) bool { return o.ReplayLSN >= at })
	if sum := value[int64](late, "SELECT sum(a) FROM public.t"); sum != 1001 {
		t.Errorf("the rows add up to %d, want 1001", sum)
	}
}
