package leader

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// recruitAll asks every member that has not answered for the next epoch, again after a refusal. It also asks members
// that were ineligible or had lost WAL, because an operator may have repaired them.
func (t *term) recruitAll(ctx context.Context, s *fsm.State, g fsm.Group) {
	e := t.elections[g.ID]
	if e == nil {
		e = &election{
			prev: g.Epoch, began: time.Now(), recruits: map[fsm.NodeID]decide.Recruit{}, refusals: map[fsm.NodeID]string{},
			asking: map[fsm.NodeID]bool{}, again: map[fsm.NodeID]time.Time{},
		}
		t.elections[g.ID] = e
	}
	only := fsm.NodeID("")
	if g.Op.Pausing() && time.Since(e.began) < decide.PlannedRecruit {
		only = g.Op.To
	}
	next := fsm.Epoch{Inc: max(s.Cluster.Incarnation, g.Epoch.Inc), N: g.Epoch.N + 1}
	for _, n := range s.Members(g.ID) {
		if only != "" && n.ID != only {
			continue
		}
		r, answered := e.recruits[n.ID]
		isFinal := answered && r.Unfit == "" && !r.HasLostWAL(s, g)
		if isFinal || e.asking[n.ID] || time.Now().Before(e.again[n.ID]) || n.Postgres == "" {
			continue
		}
		e.asking[n.ID] = true
		t.wg.Go(func() { t.ask(ctx, g, n, next) })
	}
}

func (t *term) ask(ctx context.Context, g fsm.Group, n fsm.Node, next fsm.Epoch) {
	actx, cancel := context.WithTimeout(ctx, recruitLimit)
	defer cancel()
	r, err := t.cfg.Recruiter.Recruit(actx, n, next)
	select {
	case t.answers <- answer{group: g.ID, prev: g.Epoch, node: n.ID, r: r, err: err}:
	case <-ctx.Done():
	}
}

func (t *term) take(a answer) {
	e := t.elections[a.group]
	if e == nil || e.prev != a.prev {
		return
	}
	delete(e.asking, a.node)
	name := t.lead.State().Name(a.node)
	if a.err != nil {
		if e.refusals[a.node] != a.err.Error() {
			t.cfg.Log.Info("not recruited", "group", int(a.group), "node", name, "error", a.err)
		}
		e.refusals[a.node] = a.err.Error()
		e.again[a.node] = time.Now().Add(recruitAgain)
		if time.Since(e.began) < decide.PlannedRecruit {
			e.again[a.node] = time.Now().Add(fastLook)
		}
		return
	}
	delete(e.refusals, a.node)
	e.again[a.node] = time.Now().Add(unfitAgain)
	if e.recruits[a.node] == a.r {
		return
	}
	e.recruits[a.node] = a.r
	t.cfg.Log.Info("recruited", "group", int(a.group), "node", name, "timeline", int(a.r.Timeline), "lsn", a.r.LSN.String(), "lineage", a.r.Lineage.String())
}
