package sim

import (
	"context"
	"maps"
	"runtime"
	"slices"
	"strings"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// rule is one of the rules that keep writes, or keep them going. A World can live without one: the removal is in the seams between the product and the
// model (what an agent or a leader is shown of the state, what its hands and its sentinel do, how its proposals are sent), so that
// the product has no switch for it. See docs/adr/0033.
type rule string

const (
	ruleBarrier     rule = "barrier"
	ruleFullTTL     rule = "full TTL for a new leader"
	ruleEpoch       rule = "epoch check"
	ruleInstance    rule = "instance check"
	ruleRevoke      rule = "Revoke"
	ruleJoint       rule = "joint phase"
	ruleJointEnd    rule = "barrier of the joint phase"
	ruleGrantJoint  rule = "Grant as joint phase"
	rulePromise     rule = "promise"
	ruleCredential  rule = "credential"
	ruleTimeline    rule = "timeline binding"
	ruleFirstCommit rule = "first synchronous commit"
	ruleMargin      rule = "margin"
	ruleSick        rule = "sick holder"
	ruleArmed       rule = "commits wait before they are counted on"
	ruleFresh       rule = "fresh state"
	ruleStood       rule = "end of replay"
	ruleAge         rule = "age of the data directory"
	ruleSeen        rule = "what clients read after a clean end"
	ruleHeld        rule = "deadline before the end of maintenance"
	ruleRaftLog     rule = "a voter without its Raft log abstains"
	ruleOverride    rule = "overridden synchronous_standby_names"
	ruleByHand      rule = "commits of a server restarted by hand"
	ruleDamagedWAL  rule = "evidence of damaged WAL"
	ruleFlushed     rule = "highest reported flush position"
	ruleUnknownWAL  rule = "unknown WAL at the end of maintenance"
)

// lacks reports whether this world has to do without a rule. It is fixed before anything runs.
func (w *World) lacks(r rule) bool { return w.without == r }

// leaderState is what a leader is shown.
func (p *process) leaderState(s *fsm.State) *fsm.State {
	w := p.m.w
	if old := p.behind.Load(); old != nil {
		return old // it leads without having applied what was committed before its term
	}
	if w.lacks(ruleFlushed) {
		return withoutFlushPositions(s)
	}
	if w.lacks(ruleSick) {
		return changed(s, func(g fsm.Group) fsm.Group { g.KeepUnhealthy = true; return g })
	}
	if w.lacks(ruleSeen) {
		return changed(s, func(g fsm.Group) fsm.Group {
			if g.Shutdown != nil {
				end := *g.Shutdown
				end.VisibleSince, g.Shutdown = fsm.Epoch{}, &end
			}
			return g
		})
	}
	if w.lacks(ruleByHand) {
		return changed(s, func(g fsm.Group) fsm.Group {
			if g.Sync.IsJoint() {
				g.Sync.Sets = slices.DeleteFunc(slices.Clone(g.Sync.Sets), fsm.SyncSet{}.Equal)
			}
			return g
		})
	}
	if !w.lacks(ruleJoint) && !w.lacks(ruleGrantJoint) {
		return s
	}
	return changed(s, func(g fsm.Group) fsm.Group {
		if byGrant := g.Sync.Confirmed != g.Epoch; g.Sync.IsJoint() && byGrant == w.lacks(ruleGrantJoint) {
			g.Sync.Sets = []fsm.SyncSet{g.Sync.Target()}
		}
		return g
	})
}

// agentState is what a node's agent is shown.
func (p *process) agentState(s *fsm.State) *fsm.State {
	switch {
	case p.m.w.lacks(ruleRevoke):
		return changed(s, func(g fsm.Group) fsm.Group {
			g.Lease.Revoked, g.Lease.Early = false, false
			return g
		})
	case p.m.w.lacks(ruleStood):
		return changed(s, func(g fsm.Group) fsm.Group {
			g.Grants = slices.Clone(g.Grants)
			for i := range g.Grants {
				g.Grants[i].ElectedLSN = 0
			}
			return g
		})
	}
	return s
}

func changed(s *fsm.State, change func(fsm.Group) fsm.Group) *fsm.State {
	c := *s
	c.Groups = maps.Clone(s.Groups)
	for id, g := range c.Groups {
		c.Groups[id] = change(g)
	}
	return &c
}

// stall keeps a node from applying what is committed until the answer is called. Without the Barrier it would lead all the same.
func (p *process) stall() (goOn func()) {
	if p.m.w.lacks(ruleBarrier) {
		p.behind.Store(p.node.State())
		return func() { p.behind.Store(nil) }
	}
	p.slow.shut()
	return p.slow.open
}

// standAt lets a process apply what comes after this state, now or once its log goes on.
func (p *process) standAt(s *fsm.State) {
	if p.stopAt != 0 && s.Index >= p.stopAt {
		p.stopAt = 0
		p.slow.shut()
	}
	p.slow.pass()
}

// leaderClock is the clock that leases are timed with on the leader.
func (p *process) leaderClock() lease.Stamp {
	p.gate.pass()
	now := p.m.clock()
	if p.m.w.lacks(ruleFullTTL) && calledBy("newTerm") {
		return now.Add(-ttl) // what is held when a term begins is over
	}
	return now
}

// calledBy reports whether a function of that name is the caller's caller, or near.
func calledBy(name string) bool {
	pcs := make([]uintptr, 6)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(3, pcs)])
	for {
		f, more := frames.Next()
		if strings.HasSuffix(f.Function, "."+name) {
			return true
		}
		if !more {
			return false
		}
	}
}

// asked is a keepalive as it reaches the leader, judged its answer.
func (p *process) asked(b lease.Keepalive) lease.Keepalive {
	if l := p.node.State().Groups[b.Group].Lease; p.m.w.lacks(ruleInstance) && l.Holder == b.Node {
		b.Instance = l.Instance
	}
	return b
}

func (p *process) judged(b lease.Keepalive, a lease.KeepaliveAnswer) lease.KeepaliveAnswer {
	if l := a.Lease; p.m.w.lacks(ruleRevoke) && l.Holder == b.Node && l.Instance == b.Instance && l.Epoch == b.Epoch {
		a.Held, a.Lease.Revoked, a.Lease.Early = true, false, false
	}
	if p.m.w.lacks(ruleFresh) {
		a.Index = 0 // any state will do
	}
	return a
}

// releaseAny gives back whatever lease the group has by the time it gets through, which is what a Release without an epoch would do.
func (p *process) releaseAny(ctx context.Context, c fsm.Release) (fsm.Result, error) {
	for {
		c.Epoch, _ = p.m.w.lease(c.Group)
		sctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		res, err := p.node.Submit(sctx, c)
		cancel()
		if err == nil || ctx.Err() != nil {
			return res, err
		}
	}
}

// until is the deadline that the sentinel is told.
func (w *World) until(t lease.Stamp) lease.Stamp {
	if w.lacks(ruleMargin) {
		return t.Add(lease.Margin)
	}
	return t
}

// grantedUnbound: without promises a standby leaves its primary when it is granted the lease, and not before. The mutex is held.
func (s *server) grantedUnbound(p *proc) {
	a := s.m.agent
	if !s.w.lacks(rulePromise) || a == nil || s.conf.Upstream == "" || a.node.State().Groups[s.m.group].Lease.Holder != s.m.id {
		return
	}
	s.conf = s.conf.Detached()
	p.set(s.conf)
	if p.receiver != nil {
		p.receiver.cancel()
	}
}

// bound is the record of who made which timeline. Without the binding a number is as good as another.
func (s *server) bound(made map[fsm.Timeline]fsm.Epoch) map[fsm.Timeline]fsm.Epoch {
	if a := s.m.agent; s.w.lacks(ruleTimeline) && a != nil {
		for _, g := range a.node.State().Groups[s.m.group].Grants {
			if g.Timeline != 0 {
				made[g.Timeline] = g.Epoch
			}
		}
	}
	return made
}
