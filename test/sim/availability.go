package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
)

// This file checks the availability rule: if a Raft majority works, and the live members can prove that one healthy,
// eligible member has every acknowledged commit, then the group accepts writes within the lease TTL plus recoveryTime.
// The time counts from the last fault, and excludes the new primary's replay.
//
// The check reads the model and the stored cluster state. It must not call fsm/decide, whose bugs it would repeat.

const (
	recoveryTime       = 15 * time.Second
	availabilityPeriod = 250 * time.Millisecond // the time between two checks
	// minOutageLimit applies with a short TTL, which does not speed up the restart of a hung primary.
	minOutageLimit = 30 * time.Second
)

// watchAvailability checks the availability rule until ctx is canceled.
func (w *World) watchAvailability(ctx context.Context, id fsm.GroupID) {
	for sleep(ctx, availabilityPeriod) == nil {
		state := w.latestState()
		w.mu.Lock()
		w.checkAvailability(state, w.group(id))
		w.mu.Unlock()
	}
}

// checkAvailability updates the length of the group's avoidable outage, and checks it. The mutex is held.
func (w *World) checkAvailability(state *fsm.State, record *groupRecord) {
	var safe *machine
	if state != nil && time.Since(record.lastAck) > availabilityPeriod {
		safe = w.findSafePrimary(state, state.Groups[record.id])
	}
	switch {
	case safe == nil:
		record.avoidableOutage = 0
	case time.Since(w.lastFault) <= availabilityPeriod:
		record.avoidableOutage = time.Since(w.lastFault)
	case !w.isHolderReplaying(state.Groups[record.id]):
		record.avoidableOutage += availabilityPeriod
		w.longestAvoidableOutage = max(w.longestAvoidableOutage, record.avoidableOutage)
		limit := max(state.Cluster.Settings.TTL+recoveryTime, minOutageLimit)
		if record.avoidableOutage > limit && w.violation == "" {
			w.violate("group %d accepted no write for %s, although %s was a safe primary", record.id, limit, safe.name)
		}
	}
}

// hasAvoidableOutage reports whether a group accepts no writes although it has a safe primary.
func (w *World) hasAvoidableOutage() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, record := range w.groups {
		if record.avoidableOutage > 0 {
			return true
		}
	}
	return false
}

// isHolderReplaying reports whether the lease holder is making progress with its replay. The mutex is held.
func (w *World) isHolderReplaying(g fsm.Group) bool {
	m := w.byID(g.Lease.Holder)
	if m == nil || !m.isRunning() || m.hung != nil {
		return false
	}
	p := m.server.proc
	return p != nil && !p.dead && !p.suspended && !p.primary && p.replayed < len(p.s.dir.wal) && p.replayBlocker() == ""
}

// findSafePrimary returns a member that satisfies the condition of the availability rule, or nil. The mutex is held.
func (w *World) findSafePrimary(state *fsm.State, g fsm.Group) *machine {
	if g.Maintenance != nil || g.AutoFailoverOff || g.KeepUnhealthy || state.Cluster.Upgrade.IsRunning() {
		return nil
	}
	majorities, holder := w.listWorkingMajorities(), w.byID(g.Lease.Holder)
	if slices.Contains(slices.Concat(majorities...), holder) {
		if _, isCut := w.net.cut.Load(link{holder.pgHost, fmt.Sprint("c", int(g.ID))}); isCut {
			return nil // No node can notice that only the clients cannot reach the primary.
		}
	}
	for _, majority := range majorities {
		members := slices.DeleteFunc(majority, func(m *machine) bool { return m.group != g.ID || !m.isHealthy(g) })
		for _, m := range members {
			if m.isEligible(g, members) && m.provablyHasAllCommits(g, members) {
				return m
			}
		}
	}
	return nil
}

// listWorkingMajorities returns every set of running machines that is a working Raft majority. The mutex is held.
func (w *World) listWorkingMajorities() [][]*machine {
	connected := [][]*machine{nil}
	for _, m := range w.machines {
		if !m.isRunning() {
			continue
		}
		for _, set := range connected {
			if !slices.ContainsFunc(set, func(o *machine) bool { return !w.net.connects(m, o) }) {
				connected = append(connected, append(slices.Clone(set), m))
			}
		}
	}
	return slices.DeleteFunc(connected, func(set []*machine) bool { return !w.isMajority(set) })
}

// isMajority reports whether each of the machines knows them as a majority of the voters. They must include a working
// Raft leader, because Raft keeps a leader that only some nodes can reach. The mutex is held.
func (w *World) isMajority(set []*machine) bool {
	for _, m := range w.machines {
		if m.isRunning() && m.agent.leads.Load() && !slices.Contains(set, m) {
			return false
		}
	}
	for _, m := range set {
		suffrage, votes := m.agent.node.Status().Suffrage, 0
		for _, o := range set {
			if suffrage[o.id] == "voter" && o.agent.node.Status().LogLoss == "" {
				votes++
			}
		}
		if 2*votes <= m.agent.countVoters() {
			return false
		}
	}
	return len(set) > 0
}

// isRunning reports whether the machine's agent and its Raft peer can work. The mutex is held.
func (m *machine) isRunning() bool {
	p := m.agent
	return p != nil && p.ctx.Err() == nil && p.gate.isOpen() && p.applyGate.isOpen() && p.diskGate.isOpen()
}

// isHealthy reports whether the machine can run PostgreSQL, and has all WAL that it ever had. A suspended primary
// counts as healthy, because a restart cures it. The mutex is held.
func (m *machine) isHealthy(g fsm.Group) bool {
	s := m.server
	isSuspendedStandby := s.proc != nil && s.proc.suspended && (!s.proc.primary || m.id != g.LastHolder)
	isIntact := s.dir != nil && s.unfinished == "" && !s.hasLostWAL && !s.isOlderCopy
	hasGoodDisk := m.hung == nil && m.diskUsage != diskFull && m.flushTime.Load() == 0
	return isIntact && !isSuspendedStandby && hasGoodDisk && m.sentinel.frozen == nil
}

// isEligible reports whether the operator's settings let the machine accept writes, given the healthy members.
func (m *machine) isEligible(g fsm.Group, members []*machine) bool {
	if m.tags.NoFailover && m.id != g.LastHolder || g.Eligible != nil && !slices.Contains(g.Eligible, m.id) {
		return false
	}
	standbys := 0
	for _, o := range members {
		if o != m && !o.tags.NoSync {
			standbys++
		}
	}
	if standbys == 0 && g.Sync.Target().K > 0 && m.w.hasDefaultMinimum(g, m) {
		return false
	}
	return !g.IsStrict() || standbys >= g.RequiredStandbys() && !m.tags.NoSync
}

// provablyHasAllCommits reports whether the healthy members' WAL shows that the machine has every acknowledged commit.
// It must have all WAL of the last primary, or of so many standbys that the others could not have acknowledged a commit
// by themselves. The mutex is held.
func (m *machine) provablyHasAllCommits(g fsm.Group, members []*machine) bool {
	isCovered := func(id fsm.NodeID) bool {
		o := m.w.byID(id)
		return slices.Contains(members, o) && o.hasRecordedTimeline(g) && m.server.dir.contains(o.server.dir)
	}
	if m.id == g.LastHolder && !g.Sync.Unknown { // Otherwise an operator may have promoted another member.
		return true
	}
	if !m.hasRecordedTimeline(g) || g.Sync.Unknown {
		return false
	}
	if isCovered(g.LastHolder) {
		return true
	}
	sets := g.Sync.Sets
	if end, d := g.Shutdown, m.server.dir; end != nil {
		switch hasCheckpoint := end.IsContainedIn(d.tl, m.server.lineage[d.tl], lsn(len(d.wal))); {
		case hasCheckpoint && end.Epoch == g.Epoch:
			return true
		case hasCheckpoint:
		case !end.VisibleSince.IsZero(): // Clients may have read WAL that no standby has acknowledged.
			return false
		default:
			sets = slices.Concat(sets, end.SyncSets)
		}
	}
	return len(sets) > 0 && !slices.ContainsFunc(sets, func(set fsm.SyncSet) bool {
		return len(slices.DeleteFunc(slices.Clone(set.S), isCovered)) >= set.K
	})
}

// hasRecordedTimeline reports whether the cluster state knows the machine's timeline. Only then can the members compare
// its WAL with their own. The mutex is held.
func (m *machine) hasRecordedTimeline(g fsm.Group) bool {
	timeline := m.server.dir.tl
	return slices.ContainsFunc(g.Grants, func(grant fsm.Grant) bool {
		return grant.Timeline == timeline && grant.Epoch == m.server.lineage[timeline]
	})
}
