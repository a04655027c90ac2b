package sim

import (
	"context"
	"time"

	"matriarch/fsm"
)

// runMaintenance puts a group in maintenance mode and simulates operators who stop and start PostgreSQL manually,
// unaware of other faults.
func (n *nemesis) runMaintenance(id fsm.GroupID) {
	n.submitMaintenance(n.ctx, fsm.MaintenanceSet{Group: id, On: true, For: time.Hour, By: fsm.UserAuthor("nemesis")})
	for end := time.Now().Add(n.randDuration(time.Second, 20*time.Second)); time.Now().Before(end); {
		if m := n.randomMachine(); m.group == id && n.chance(0.5) {
			m.toggleManually()
		}
		if sleep(n.ctx, n.randDuration(100*time.Millisecond, 4*time.Second)) != nil {
			break
		}
	}
	if n.chance(0.5) {
		n.abandonPrimary(id)
	}
	n.endMaintenance(id)
}

// endMaintenance repeats its request until the group is known to be out of maintenance mode. The caller may not know
// whether the mode ever started. A cluster that never answers again is a violation.
func (n *nemesis) endMaintenance(id fsm.GroupID) {
	const limit = 10 * time.Minute // All faults are repaired much earlier.
	began := time.Now()
	for n.mayBeInMaintenance(id) && sleep(n.w.ctx, time.Second) == nil {
		if time.Since(began) > limit {
			n.w.mu.Lock()
			n.w.violate("could not end the maintenance mode of group %d within %s", id, limit)
			n.w.mu.Unlock()
			return
		}
		n.submitMaintenance(n.w.ctx, fsm.MaintenanceSet{Group: id, By: fsm.UserAuthor("nemesis")})
	}
}

// submitMaintenance submits a request to start or end maintenance mode through a random node.
func (n *nemesis) submitMaintenance(ctx context.Context, c fsm.MaintenanceSet) {
	w, via := n.w, n.randomMachine()
	w.mu.Lock()
	p := via.agent
	w.mu.Unlock()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	res, err := control{p}.Submit(ctx, c)
	w.logf("maintenance mode of group %d set to %t through %s: %s %v", c.Group, c.On, via.name, res.Reason, err)
}

// mayBeInMaintenance reports whether the group is in maintenance mode, or its state could not be read.
func (n *nemesis) mayBeInMaintenance(id fsm.GroupID) bool {
	w, via := n.w, n.randomMachine()
	w.mu.Lock()
	p := via.agent
	w.mu.Unlock()
	if p == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
	defer cancel()
	s, err := control{p}.Read(ctx)
	return err != nil || s.Groups[id].Maintenance != nil
}

// toggleManually stops or starts PostgreSQL as an operator would with pg_ctl.
func (m *machine) toggleManually() {
	w := m.w
	w.mu.Lock()
	defer w.mu.Unlock()
	s := m.server
	switch p := s.proc; {
	// Operators do not work on a host that is down, or before fencing is suspended.
	case m.frozen || m.agent == nil || m.sentinel.dead || !m.sentinel.fencingSuspended:
	case p != nil && w.rng.IntN(4) == 0:
		p.kill("killed manually")
	case p != nil:
		w.logfLocked("%s: pg_ctl stop", m.name)
		p.startFastShutdown()
	case s.dir != nil && s.unfinished == "" && (!s.isAbandoned || s.primaryEpoch.IsZero()):
		m.start()
	}
}

// start starts PostgreSQL without a sentinel. The mutex is held.
func (m *machine) start() {
	m.w.logfLocked("%s: pg_ctl start", m.name)
	m.server.start(&sentinel{m: m, dead: true, events: make(chan struct{}, 1)}).startedManually = true
}

// resumeAsPrimary makes a restarted primary writable again, on the same timeline. Commits wait for no standby until the
// checkpointer has published synchronous_standby_names to the backends. Commits that were waiting before the stop
// become visible. The mutex is held.
func (p *proc) resumeAsPrimary() {
	p.epoch, p.primary, p.syncDefined = p.s.primaryEpoch, true, false
	p.replayed, p.visibleUpTo = len(p.s.dir.wal), len(p.s.dir.wal)
	p.w.logfLocked("%s: writable again under epoch %s, timeline %d", p.m.name, p.epoch, p.s.dir.tl)
	p.w.checkSingleWriter(p.m)
	p.reload(p.conf)
}
