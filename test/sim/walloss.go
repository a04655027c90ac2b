package sim

import (
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// The faults in this file destroy data that a member once had. Each leaves the last primary intact, so the group can
// always recover without an operator once all machines are back.

// loseStandbyWAL makes a standby lose WAL that it has acknowledged, and often powers off the primary at the same time.
func (n *nemesis) loseStandbyWAL(id fsm.GroupID) {
	primary, standbys := n.primaryAndStandbys(id)
	if primary == nil || len(standbys) == 0 {
		return
	}
	victim := standbys[0]
	if len(standbys) > 1 && n.chance(0.7) {
		n.delayReplication(primary, standbys[1])
	}
	var isInjected bool
	if n.chance(0.5) {
		_ = sleep(n.ctx, n.randDuration(500*time.Millisecond, 2*time.Second))
		isInjected = n.damageWAL(victim, 1+int(n.randDuration(0, 60)))
	} else {
		isInjected = n.replaceWithCopy(victim)
	}
	if isInjected && n.chance(0.7) {
		n.powerCut(primary, n.randDuration(6*time.Second, 20*time.Second))
	}
}

// mayLoseWAL reports whether m streams directly from the open primary of g. The mutex is held.
func (m *machine) mayLoseWAL(g fsm.Group) bool {
	p := m.server.proc
	isStreaming := p != nil && !p.dead && p.epoch.IsZero() && p.receiver != nil && p.receiver.streaming
	isOrdinary := g.IsOpen() && g.Maintenance == nil && !g.Sync.Unknown && g.LastHolder != m.id
	return isStreaming && isOrdinary && m.hung == nil && !m.frozen && m.tags.ReplicateFrom == ""
}

// damageWAL crashes a standby and makes its last records unreadable. The standby can detect how far its WAL reached.
func (n *nemesis) damageWAL(m *machine, records int) bool {
	w, state := n.w, n.w.latestState()
	w.mu.Lock()
	defer w.mu.Unlock()
	if state == nil || !m.mayLoseWAL(state.Groups[m.group]) {
		return false
	}
	s, d := m.server, m.server.dir
	firstOfTimeline := slices.IndexFunc(d.wal, func(r record) bool { return r.tl == d.tl })
	readable := max(len(d.wal)-records, firstOfTimeline+1)
	w.recordFaultLocked("%s: its WAL is damaged from %s to %s", m.name, lsn(readable), lsn(len(d.wal)))
	s.proc.kill("damaged WAL")
	s.hasLostWAL, s.expectedWAL = true, max(s.expectedWAL, len(d.wal))
	d.wal = slices.Clone(d.wal[:readable])
	return true
}

// replaceWithCopy takes a snapshot of a standby's disk, and restores it after the standby has reported a later flush
// position. The standby cannot detect this locally. Its Raft log and its promised epoch are not rolled back.
func (n *nemesis) replaceWithCopy(m *machine) bool {
	w, s := n.w, m.server
	w.mu.Lock()
	if s.dir == nil {
		w.mu.Unlock()
		return false
	}
	image, clones := s.dir.clone(), s.rebuildCount
	w.mu.Unlock()
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end) && sleep(n.ctx, 100*time.Millisecond) == nil; {
		state := w.latestState()
		if state == nil {
			continue
		}
		reported := state.Nodes[m.id].Report.Flushed
		w.mu.Lock()
		isDue := m.mayLoseWAL(state.Groups[m.group]) && s.rebuildCount == clones && s.dir.tl == image.tl &&
			reported.Timeline == image.tl && reported.LSN > lsn(len(image.wal))
		if isDue {
			w.recordFaultLocked("%s: replaced by a snapshot of the machine at %s", m.name, lsn(len(image.wal)))
			s.proc.kill("replaced by a copy")
			s.dir, s.hasLostWAL = image, true
		}
		w.mu.Unlock()
		if isDue {
			n.powerCut(m, n.randDuration(100*time.Millisecond, 2*time.Second))
			return true
		}
	}
	return false
}

// walExtent is the server's own evidence of a loss of WAL. The mutex is held.
func (s *server) walExtent() fsm.WALExtent {
	var extent fsm.WALExtent
	if s.expectedWAL != 0 && !s.w.isRemoved(ruleDamagedWAL) {
		extent.Expected = lsn(s.expectedWAL)
	}
	return extent
}

// abandonPrimary stops the primary of a group under maintenance or cuts its power, perhaps after it has committed
// without its standbys. It then asks to end the maintenance with another primary.
func (n *nemesis) abandonPrimary(id fsm.GroupID) {
	primary, standbys := n.primaryAndStandbys(id)
	if primary == nil || len(standbys) == 0 {
		return
	}
	if n.chance(0.5) {
		for _, m := range standbys {
			m.stopManually()
		}
		_ = sleep(n.ctx, n.randDuration(time.Second, 4*time.Second))
	}
	if n.chance(0.5) {
		n.powerCut(primary, n.randDuration(4*time.Second, 12*time.Second))
	} else {
		primary.stopManually()
	}
	_ = sleep(n.ctx, n.randDuration(500*time.Millisecond, 2*time.Second))
	n.endMaintenanceWith(standbys[0])
}

// stopManually runs pg_ctl stop if the server is running and fencing is suspended.
func (m *machine) stopManually() {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if p := m.server.proc; p != nil && !m.frozen && !m.sentinel.dead && m.sentinel.fencingSuspended {
		m.w.logfLocked("%s: pg_ctl stop", m.name)
		p.startFastShutdown()
	}
}

// endMaintenanceWith does what a node does for 'maintenance end --primary' without --accept-data-loss.
func (n *nemesis) endMaintenanceWith(next *machine) {
	w, state := n.w, n.w.latestState()
	if state == nil || state.Groups[next.group].Maintenance == nil {
		return
	}
	g := state.Groups[next.group]
	end := fsm.MaintenanceSet{
		Group: g.ID, Primary: next.id, Number: g.Maintenance.Number,
		By: fsm.UserAuthor("nemesis"),
	}
	summaries := map[fsm.NodeID]decide.WALSummary{}
	w.mu.Lock()
	for _, m := range w.machines {
		switch {
		case m.group != g.ID:
		case m.server.hasLostWAL: // If the next primary failed, the group would wait for an operator's --trust.
			w.mu.Unlock()
			return
		case !m.sentinel.dead && m.agent != nil && !m.frozen:
			summaries[m.id] = m.server.summarizeWAL()
		case w.isRemoved(ruleUnknownWAL):
			summaries[m.id] = decide.WALSummary{SystemID: g.SystemID, Timeline: 1, IsStandby: true}
			state = withoutFlushPositions(state)
		}
	}
	err := decide.CheckMaintenanceEnd(state, end, summaries)
	if err == nil {
		w.byID(g.Lease.Holder).server.isAbandoned = true
	}
	w.logfLocked("request to end maintenance mode of group %d with %s as primary: error: %v", g.ID, next.name, err)
	w.mu.Unlock()
	if err == nil {
		n.submitMaintenance(n.ctx, end)
	}
}

// summarizeWAL describes the server's WAL. Only records with a value are commits of clients. The mutex is held.
func (s *server) summarizeWAL() decide.WALSummary {
	d := s.dir
	if d == nil || s.unfinished != "" {
		return decide.WALSummary{}
	}
	summary := decide.WALSummary{
		SystemID: d.systemID, Timeline: d.tl, Lineage: decide.Local{Lineage: s.lineage}.LineageOf(d.tl),
		End: lsn(len(d.wal)), Extent: s.walExtent(), IsOlderCopy: s.isOlderCopy,
		IsWritable: s.proc != nil && !s.primaryEpoch.IsZero(), IsStandby: s.primaryEpoch.IsZero(),
	}
	for _, f := range d.history {
		summary.Forks = append(summary.Forks, decide.TimelineEnd{Timeline: f.tl, LSN: lsn(f.end)})
	}
	for i, r := range d.wal {
		if r.value != 0 {
			summary.LastCommit = lsn(i + 1)
		}
	}
	return summary
}

// withoutFlushPositions returns a copy of the state that has forgotten how far each member has flushed its WAL.
func withoutFlushPositions(s *fsm.State) *fsm.State {
	c := *s
	c.Nodes = make(map[fsm.NodeID]fsm.Node, len(s.Nodes))
	for id, n := range s.Nodes {
		n.Report.Flushed = fsm.WALPosition{}
		c.Nodes[id] = n
	}
	return &c
}
