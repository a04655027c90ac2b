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
	probeLimit = 800 * time.Millisecond
	probeAgain = 250 * time.Millisecond
	mostProbes = 64 // groups at once: to a busy leader all primaries seem silent, and probes make it busier
)

// probing is what the members of a group have said of its holder.
type probing struct {
	epoch  fsm.Epoch
	asked  time.Time
	asking int
	alive  time.Time // when a standby last reached the holder
	found  map[fsm.NodeID]found
}

func (p *probing) busy() bool { return p.asking > 0 || time.Since(p.asked) < probeAgain }

type found struct {
	decide.Probe
	at time.Time
}

// sight is one answer.
type sight struct {
	group fsm.GroupID
	epoch fsm.Epoch
	node  fsm.NodeID
	p     decide.Probe
	err   error
}

// probeRoom is how many more groups may be probed now.
func (t *term) probeRoom() int {
	room := mostProbes
	for _, p := range t.probes {
		if p.busy() {
			room--
		}
	}
	return room
}

// bySilence lists the groups. If not all can be probed at once, the longest silence comes first.
func (t *term) bySilence(s *fsm.State) []fsm.GroupID {
	ids := slices.Clone(s.GroupIDs())
	if len(ids) <= mostProbes {
		return ids
	}
	silent := map[fsm.GroupID]time.Duration{}
	for _, id := range ids {
		if ago, _ := t.lead.Heard(s.Groups[id].Lease.Holder); ago >= decide.ProbeAfter {
			silent[id] = ago
		}
	}
	slices.SortStableFunc(ids, func(a, b fsm.GroupID) int { return cmp.Compare(silent[b], silent[a]) })
	return ids
}

// probe asks the witnesses at once.
func (t *term) probe(ctx context.Context, s *fsm.State, g fsm.Group, witnesses []fsm.NodeID) {
	pr := t.probes[g.ID]
	if pr == nil || pr.epoch != g.Epoch {
		pr = &probing{epoch: g.Epoch, found: map[fsm.NodeID]found{}}
		t.probes[g.ID] = pr
	}
	pr.asked = time.Now()
	holder := s.Nodes[g.Lease.Holder]
	for _, id := range witnesses {
		n := s.Nodes[id]
		pr.asking++
		t.wg.Go(func() {
			pctx, cancel := context.WithTimeout(ctx, probeLimit)
			defer cancel()
			p, err := t.cfg.Recruiter.Probe(pctx, n, holder)
			select {
			case t.seen <- sight{g.ID, g.Epoch, n.ID, p, err}:
			case <-ctx.Done():
			}
		})
	}
}

func (t *term) saw(x sight) {
	pr := t.probes[x.group]
	if pr == nil || pr.epoch != x.epoch {
		return
	}
	pr.asking--
	if x.err == nil {
		pr.found[x.node] = found{x.p, time.Now()}
		if !x.p.Dead {
			pr.alive = time.Now()
		}
	}
}

// signs are the last signs of life of a group's holder.
func (t *term) signs(g fsm.Group) (s signs) {
	if ago, ok := t.lead.Heard(g.Lease.Holder); ok {
		s.keepalive = time.Now().Add(-ago)
	}
	if pr := t.probes[g.ID]; pr != nil {
		s.probe = pr.alive
	}
	return s
}

// probed gives the fresh answers about the present holder.
func (t *term) probed(g fsm.Group) (map[fsm.NodeID]decide.Probe, bool) {
	pr := t.probes[g.ID]
	if pr == nil || pr.epoch != g.Epoch {
		delete(t.probes, g.ID)
		return nil, false
	}
	out := map[fsm.NodeID]decide.Probe{}
	for id, f := range pr.found {
		if time.Since(f.at) < decide.ProbeFresh {
			out[id] = f.Probe
		}
	}
	return out, pr.busy()
}
