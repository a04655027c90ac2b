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
	// maxProbedGroups limits concurrent probes. To a busy leader all primaries seem silent, and probes make it busier.
	maxProbedGroups = 64
)

// holderProbes collects the standbys' probes of a group's lease holder.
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

// countFreeProbeSlots returns how many more groups may be probed now.
func (t *term) countFreeProbeSlots() int {
	room := maxProbedGroups
	for _, p := range t.probes {
		if p.isBusy() {
			room--
		}
	}
	return room
}

// groupsBySilence lists the groups. If not all can be probed at once, the longest silence comes first.
func (t *term) groupsBySilence(s *fsm.State) []fsm.GroupID {
	ids := slices.Clone(s.GroupIDs())
	if len(ids) <= maxProbedGroups {
		return ids
	}
	silent := map[fsm.GroupID]time.Duration{}
	for _, id := range ids {
		if ago, _ := t.leadership.Heard(s.Groups[id].Lease.Holder); ago >= decide.ProbeAfter {
			silent[id] = ago
		}
	}
	slices.SortStableFunc(ids, func(a, b fsm.GroupID) int { return cmp.Compare(silent[b], silent[a]) })
	return ids
}

// probeHolder asks the witnesses concurrently whether they can reach the lease holder.
func (t *term) probeHolder(ctx context.Context, s *fsm.State, g fsm.Group, witnesses []fsm.NodeID) {
	pr := t.probes[g.ID]
	if pr == nil || pr.epoch != g.Epoch {
		pr = &holderProbes{epoch: g.Epoch, answers: map[fsm.NodeID]timedProbe{}}
		t.probes[g.ID] = pr
	}
	pr.startedAt = time.Now()
	holder := s.Nodes[g.Lease.Holder]
	for _, id := range witnesses {
		pr.inFlight++
		t.wg.Go(func() {
			pctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			p, err := t.cfg.Recruiter.Probe(pctx, s.Nodes[id], holder)
			t.runInLoop(ctx, func() { pr.record(id, p, err) })
		})
	}
}

// record stores the result of one probe. Once the group has another epoch, nothing reads p any more.
func (p *holderProbes) record(witness fsm.NodeID, probe decide.Probe, err error) {
	p.inFlight--
	if err == nil {
		p.answers[witness] = timedProbe{probe, time.Now()}
		if !probe.Dead {
			p.lastReached = time.Now()
		}
	}
}

func (t *term) lastSignsOfLife(g fsm.Group) (s signsOfLife) {
	if ago, ok := t.leadership.Heard(g.Lease.Holder); ok {
		s.keepalive = time.Now().Add(-ago)
	}
	if pr := t.probes[g.ID]; pr != nil {
		s.probe = pr.lastReached
	}
	return s
}

// freshProbes returns the recent probes of the present lease holder, and whether it is too early for new probes.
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
