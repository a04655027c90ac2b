package sim

import (
	"context"
	"time"

	"matriarch/fsm"
)

// runMaintenance puts a group in maintenance mode and simulates operators who stop and start PostgreSQL manually,
// unaware of other faults.
func (n *nemesis) maintain(id fsm.GroupID) {
	w := n.w
	n.maintenance(n.ctx, fsm.MaintenanceSet{Group: id, On: true, For: time.Hour, By: fsm.UserAuthor("nemesis")})
	for end := time.Now().Add(w.draw(time.Second, 20*time.Second)); time.Now().Before(end); {
		if m := n.any(); m.group == id && w.chance(0.5) {
			m.byHand()
		}
		if pause(n.ctx, w.draw(100*time.Millisecond, 4*time.Second)) != nil {
			break
		}
	}
	if w.chance(0.5) {
		n.abandonPrimary(id)
	}
	n.endMaintenance(id)
}

// endMaintenance repeats its request until the group is known to be out of maintenance mode. The caller may not know
// whether the mode ever started.
func (n *nemesis) endMaintenance(id fsm.GroupID) {
	for n.maintained(id) && pause(n.w.ctx, time.Second) == nil {
		n.maintenance(n.w.ctx, fsm.MaintenanceSet{Group: id, By: fsm.UserAuthor("nemesis")})
	}
}

// submitMaintenance submits a request to start or end maintenance mode through a random node.
func (n *nemesis) maintenance(ctx context.Context, c fsm.MaintenanceSet) {
	w, via := n.w, n.any()
	w.mu.Lock()
	p := via.agent
	w.mu.Unlock()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	res, err := control{p}.Submit(ctx, c)
	w.note("maintenance mode of group %d set to %t through %s: %s %v", c.Group, c.On, via.name, res.Reason, err)
}

// mayBeInMaintenance reports whether the group is in maintenance mode, or its state could not be read.
func (n *nemesis) maintained(id fsm.GroupID) bool {
	w, via := n.w, n.any()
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
func (m *machine) byHand() {
	w := m.w
	w.mu.Lock()
	defer w.mu.Unlock()
	s := m.server
	switch p := s.proc; {
	// Operators do not work on a host that is down, or before fencing is suspended.
	case m.frozen || m.agent == nil || m.sentinel.dead || !m.sentinel.free:
	case p != nil && w.rng.IntN(4) == 0:
		p.kill("killed manually")
	case p != nil:
		w.noteLocked("%s: pg_ctl stop", m.name)
		p.halt()
	case s.dir != nil && s.unfinished == "" && (!s.isAbandoned || s.writes.IsZero()):
		m.start()
	}
}

// start starts PostgreSQL without a sentinel. The mutex is held.
func (m *machine) start() {
	m.w.noteLocked("%s: pg_ctl start", m.name)
	m.server.start(&sentinel{m: m, dead: true, events: make(chan struct{}, 1)}).byHand = true
}

// resumeAsPrimary makes a restarted primary writable again, on the same timeline. Commits wait for no standby until the
// checkpointer has published synchronous_standby_names to the backends. Commits that were waiting before the stop
// become visible. The mutex is held.
func (p *proc) goOn() {
	p.epoch, p.primary, p.defined = p.s.writes, true, false
	p.replayed, p.all = len(p.s.dir.wal), len(p.s.dir.wal)
	p.w.noteLocked("%s: writable again under epoch %s, timeline %d", p.m.name, p.epoch, p.s.dir.tl)
	p.w.judgeWriters(p.m)
	p.set(p.conf)
}
