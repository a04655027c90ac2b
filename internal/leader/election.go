package leader

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// election gathers the answers of one group's members for one epoch.
type election struct {
	previousEpoch   fsm.Epoch // previousEpoch is the group's epoch when the election began.
	began           time.Time
	sufficientSince time.Time
	recruits        map[fsm.NodeID]decide.Recruit
	refusals        map[fsm.NodeID]string
	inFlight        map[fsm.NodeID]bool
	retryAt         map[fsm.NodeID]time.Time
}

type recruitAnswer struct {
	group         fsm.GroupID
	previousEpoch fsm.Epoch
	node          fsm.NodeID
	recruit       decide.Recruit
	err           error
}

// recruitAll asks every member that has not answered for the next epoch, again after a refusal. It also asks members
// that were ineligible or had lost WAL, because an operator may have repaired them.
func (t *term) recruitAll(ctx context.Context, s *fsm.State, g fsm.Group) {
	e := t.elections[g.ID]
	if e == nil {
		e = &election{
			previousEpoch: g.Epoch, began: time.Now(), recruits: map[fsm.NodeID]decide.Recruit{},
			refusals: map[fsm.NodeID]string{}, inFlight: map[fsm.NodeID]bool{}, retryAt: map[fsm.NodeID]time.Time{},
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
		isFinal := answered && r.PromotionObstacle == "" && !r.HasLostWAL(s, g)
		if isFinal || e.inFlight[n.ID] || time.Now().Before(e.retryAt[n.ID]) || n.Postgres == "" {
			continue
		}
		e.inFlight[n.ID] = true
		t.wg.Go(func() { t.recruitNode(ctx, g, n, next) })
	}
}

func (t *term) recruitNode(ctx context.Context, g fsm.Group, n fsm.Node, next fsm.Epoch) {
	actx, cancel := context.WithTimeout(ctx, recruitTimeout)
	defer cancel()
	r, err := t.cfg.Recruiter.Recruit(actx, n, next)
	select {
	case t.recruitAnswers <- recruitAnswer{group: g.ID, previousEpoch: g.Epoch, node: n.ID, recruit: r, err: err}:
	case <-ctx.Done():
	}
}

func (t *term) onRecruitAnswer(a recruitAnswer) {
	e := t.elections[a.group]
	if e == nil || e.previousEpoch != a.previousEpoch {
		return
	}
	delete(e.inFlight, a.node)
	name := t.leadership.State().Name(a.node)
	if a.err != nil {
		if e.refusals[a.node] != a.err.Error() {
			t.cfg.Log.Info("not recruited", "group", int(a.group), "node", name, "error", a.err)
		}
		e.refusals[a.node] = a.err.Error()
		e.retryAt[a.node] = time.Now().Add(recruitRetryDelay)
		if time.Since(e.began) < decide.PlannedRecruit {
			e.retryAt[a.node] = time.Now().Add(busyDecideInterval)
		}
		return
	}
	delete(e.refusals, a.node)
	e.retryAt[a.node] = time.Now().Add(ineligibleRetryDelay)
	if e.recruits[a.node] == a.recruit {
		return
	}
	e.recruits[a.node] = a.recruit
	t.cfg.Log.Info("recruited", "group", int(a.group), "node", name,
		"timeline", int(a.recruit.Timeline), "lsn", a.recruit.LSN.String(), "lineage", a.recruit.Lineage.String())
}
