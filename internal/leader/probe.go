package leader

import (
	"cmp"
	"context"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	probeTimeout  = 800 * time.Millisecond
	probeInterval = 250 * time.Millisecond
	// maxProbeGap is the longest time between two answers of a standby that count as one series of probes.
	maxProbeGap = 3 * time.Second
	// maxProbedGroups limits how many groups' primaries are probed at once. An overloaded leader processes all
	// keepalives late, and probing every primary would add to its load.
	maxProbedGroups = 64
)

// holderProbes collects the answers of a group's standbys to the question whether they can reach the lease holder.
type holderProbes struct {
	epoch       fsm.Epoch
	startedAt   time.Time
	inFlight    int
	lastReached time.Time // lastReached is when a standby last reached the holder.
	answers     map[fsm.NodeID]timedProbe
}

func (p *holderProbes) isBusy() bool {
	return p.inFlight > 0 || time.Since(p.startedAt) < probeInterval
}

type timedProbe struct {
	decide.Probe
	at time.Time
}

// remainingProbeCapacity returns how many more primaries may be probed now. The number of concurrent probes is limited.
func (t *term) remainingProbeCapacity() int {
	room := maxProbedGroups
	for _, p := range t.probes {
		if p.isBusy() {
			room--
		}
	}
	return room
}

// groupsBySilence returns the IDs of all groups. If there are too many to probe at once, the groups whose primaries
// have gone longest without a keepalive come first.
func (t *term) groupsBySilence(s *fsm.State) []fsm.GroupID {
	ids := slices.Clone(s.GroupIDs())
	if len(ids) <= maxProbedGroups {
		return ids
	}
	silent := map[fsm.GroupID]time.Duration{}
	for _, id := range ids {
		if ago, _ := t.leadership.SinceKeepalive(s.Groups[id].Lease.Holder); ago >= decide.ProbeAfter {
			silent[id] = ago
		}
	}
	slices.SortStableFunc(ids, func(a, b fsm.GroupID) int { return cmp.Compare(silent[b], silent[a]) })
	return ids
}

// probeHolder asks the standbys listed in witnesses, in parallel, whether they can reach the lease holder.
func (t *term) probeHolder(ctx context.Context, s *fsm.State, g fsm.Group, witnesses []fsm.NodeID) {
	pr := t.probes[g.ID]
	if pr == nil || pr.epoch != g.Epoch {
		pr = &holderProbes{epoch: g.Epoch, answers: map[fsm.NodeID]timedProbe{}}
		t.probes[g.ID] = pr
	}
	pr.startedAt = time.Now()
	holder := s.Nodes[g.Lease.Holder]
	silence, isSeen := t.leadership.SinceKeepalive(holder.ID)
	for _, id := range witnesses {
		pr.inFlight++
		// Only a holder whose agent outlives its port can be cut off. No other failover waits for probes of the peers.
		mayBeCutOff := isSeen && silence < decide.AliveWithin && pr.answers[id].DeadFor >= decide.AliveWithin
		t.wg.Go(func() {
			pctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			p, err := t.cfg.Recruiter.Probe(pctx, s.Nodes[id], holder)
			if p.Dead && mayBeCutOff {
				p.ReachesPeer = t.reachesAnyPeer(ctx, s, id, witnesses)
			}
			t.runInLoop(ctx, func() { pr.record(id, p, err) })
		})
	}
}

// reachesAnyPeer reports whether a standby can reach the PostgreSQL port of another one of the given standbys.
func (t *term) reachesAnyPeer(ctx context.Context, s *fsm.State, from fsm.NodeID, standbys []fsm.NodeID) bool {
	return slices.ContainsFunc(standbys, func(peer fsm.NodeID) bool {
		if peer == from {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		p, err := t.cfg.Recruiter.Probe(ctx, s.Nodes[from], s.Nodes[peer])
		return err == nil && p.HasReachedPort()
	})
}

// record stores one standby's answer to whether it can reach the lease holder. A late answer is harmless, because p is
// discarded when the group's epoch changes.
func (p *holderProbes) record(witness fsm.NodeID, probe decide.Probe, err error) {
	p.inFlight--
	if err == nil {
		if last := p.answers[witness]; last.Dead && probe.Dead && time.Since(last.at) < maxProbeGap {
			probe.DeadFor = last.DeadFor + time.Since(last.at)
		}
		p.answers[witness] = timedProbe{probe, time.Now()}
		if probe.HasReachedPort() { // A walreceiver's last message may be a second old.
			p.lastReached = time.Now()
		}
	}
}

func (t *term) lastSignsOfLife(g fsm.Group) (s signsOfLife) {
	if ago, ok := t.leadership.SinceKeepalive(g.Lease.Holder); ok {
		if !g.Lease.IsFromBootOf(t.leadership.HolderInstance(g)) { // The keepalives of a rebooted host do not count.
			ago = t.leadership.LeaseSilence(g.ID)
		}
		s.keepalive = time.Now().Add(-ago)
	}
	if pr := t.probes[g.ID]; pr != nil {
		s.probe = pr.lastReached
	}
	return s
}

// freshProbes returns the standbys' recent answers to whether they can reach the current lease holder. The boolean is
// true if it is too early to ask again.
func (t *term) freshProbes(g fsm.Group) (map[fsm.NodeID]decide.Probe, bool) {
	pr := t.probes[g.ID]
	if pr == nil || pr.epoch != g.Epoch {
		delete(t.probes, g.ID)
		return nil, false
	}
	out := map[fsm.NodeID]decide.Probe{}
	for id, f := range pr.answers {
		if time.Since(f.at) < decide.ProbeMaxAge {
			out[id] = f.Probe
		}
	}
	return out, pr.isBusy()
}
