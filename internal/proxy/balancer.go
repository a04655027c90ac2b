package proxy

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
)

// errRoleLost is the cause with which a session's context is cancelled when its server loses the listener's role.
var errRoleLost = errors.New("the server no longer has the role that this proxy port routes to")

// targetKey identifies a server by node and lease epoch. The same node in a new epoch is a different target.
type targetKey struct {
	node  fsm.NodeID
	epoch fsm.Epoch
}

func (t Target) key() targetKey { return targetKey{t.Node, t.Epoch} }

// balancer distributes the sessions of one listener over its servers, and tracks which sessions each server has.
type balancer struct {
	mu          sync.Mutex
	targets     []Target
	listedAt    map[targetKey]time.Time // when the Source first listed each target
	assignments map[targetKey]map[*assignment]struct{}
	changed     chan struct{} // closed and replaced when the targets change
	nextIndex   int           // where the next search begins, so that equally loaded targets alternate
}

// assignment binds one client session to the PostgreSQL server that was chosen for it. It is created before the proxy
// connects to the server. If the server loses its role, the assignment's context is cancelled with errRoleLost.
type assignment struct {
	Target

	ctx           context.Context
	cancel        context.CancelCauseFunc
	unwanted      context.Context // ends when the session should give way to one on a better server
	markUnwanted  context.CancelFunc
	listedAt      time.Time
	balancer      *balancer
	passesThrough atomic.Bool  // The proxy only copies the session's bytes, so the session cannot move.
	hasGateway    atomic.Bool  // A gateway ends the session after a failover.
	describe      atomic.Value // a func() SessionInfo, once the session is attached
}

func newBalancer() *balancer {
	return &balancer{
		listedAt: map[targetKey]time.Time{}, assignments: map[targetKey]map[*assignment]struct{}{},
		changed: make(chan struct{}),
	}
}

// setTargets replaces the list of targets, and cancels the sessions of targets that are no longer listed. It returns
// the number of cancelled sessions for each such target. It also applies Target.MayBeReplaced.
func (r *balancer) setTargets(targets []Target) map[Target]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(r.targets, targets) {
		return nil
	}
	listed := map[targetKey]bool{}
	for _, t := range targets {
		listed[t.key()] = true
		if _, ok := r.listedAt[t.key()]; !ok {
			r.listedAt[t.key()] = time.Now()
		}
		for s := range r.assignments[t.key()] {
			if t.MayBeReplaced && !s.hasGateway.Load() {
				s.cancel(errRoleLost)
			}
		}
	}
	ended := map[Target]int{}
	for _, t := range r.targets {
		p := t.key()
		if listed[p] {
			continue
		}
		for s := range r.assignments[p] {
			s.cancel(errRoleLost)
		}
		if n := len(r.assignments[p]); n > 0 {
			ended[t] = n
		}
		delete(r.assignments, p)
		delete(r.listedAt, p)
	}
	r.targets = slices.Clone(targets)
	r.markUnwantedSessions()
	close(r.changed)
	r.changed = make(chan struct{})
	return ended
}

// markUnwantedSessions marks the sessions of each last resort for which there is a better server. It runs only when the
// targets change, so that a listed standby that refuses connections does not end sessions again and again.
func (r *balancer) markUnwantedSessions() {
	for _, t := range r.targets {
		isBetter := func(other Target) bool { return !other.Draining && (t.Draining || !other.IsLastResort) }
		if t.IsLastResort && slices.ContainsFunc(r.targets, isBetter) {
			for s := range r.assignments[t.key()] {
				s.markUnwanted()
			}
		}
	}
}

// isPreferred reports whether a new session should go to a rather than to b.
func (r *balancer) isPreferred(a, b Target) bool {
	if a.IsLastResort != b.IsLastResort {
		return b.IsLastResort
	}
	return len(r.assignments[a.key()]) < len(r.assignments[b.key()])
}

// assign chooses a server for a new session: the one with the fewest sessions. It skips the servers in the map avoid,
// and draining servers, which keep their sessions but get no new ones. If no server remains, assign returns nil and a
// channel that is closed when the list of servers changes.
func (r *balancer) assign(ctx context.Context, avoid map[targetKey]bool) (*assignment, <-chan struct{}) {
	return r.assignExcept(ctx, func(t Target) bool { return avoid[t.key()] })
}

func (r *balancer) assignExcept(ctx context.Context, avoid func(Target) bool) (*assignment, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	best := -1
	for i := range r.targets {
		i = (i + r.nextIndex) % len(r.targets)
		t := r.targets[i]
		if t.Draining || avoid(t) {
			continue
		}
		if best < 0 || r.isPreferred(t, r.targets[best]) {
			best = i
		}
	}
	if best < 0 {
		return nil, r.changed
	}
	r.nextIndex = best + 1
	t := r.targets[best]
	s := &assignment{Target: t, listedAt: r.listedAt[t.key()], balancer: r}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.unwanted, s.markUnwanted = context.WithCancel(context.WithoutCancel(ctx))
	if r.assignments[t.key()] == nil {
		r.assignments[t.key()] = map[*assignment]struct{}{}
	}
	r.assignments[t.key()][s] = struct{}{}
	return s, nil
}

// release removes the session from its target's count, and cancels the assignment's context.
func (s *assignment) release() {
	s.balancer.mu.Lock()
	defer s.balancer.mu.Unlock()
	delete(s.balancer.assignments[s.key()], s)
	s.cancel(nil)
}

// listTargets returns a copy of the targets, including draining targets.
func (r *balancer) listTargets() []Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.targets)
}

func (r *balancer) listAssignments() (all []*assignment) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, ofTarget := range r.assignments {
		all = slices.AppendSeq(all, maps.Keys(ofTarget))
	}
	return all
}

// serverStats returns the name, address and session count of each target, for status output.
func (r *balancer) serverStats() []ServerStats {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []ServerStats
	for _, t := range r.targets {
		out = append(out,
			ServerStats{Name: t.Name, Addr: t.Addr, Sessions: len(r.assignments[t.key()]), Draining: t.Draining})
	}
	return out
}

// awaitChange returns a channel that is closed when the targets change.
func (r *balancer) awaitChange() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}
