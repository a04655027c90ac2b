package proxy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
)

// errRoleLost is the cause with which a session's context is cancelled when its server loses the listener's role.
var errDeposed = errors.New("the server is no longer listed for this role")

// targetKey identifies a server by node and lease epoch. The same node in a new epoch is a different target.
type pair struct {
	node  fsm.NodeID
	epoch fsm.Epoch
}

func (t Target) pair() pair { return pair{t.Node, t.Epoch} }

// balancer distributes the sessions of one listener over its servers, and tracks which sessions each server has.
type roster struct {
	mu      sync.Mutex
	targets []Target
	since   map[pair]time.Time // when the Source first listed each target
	seats   map[pair]map[*seat]struct{}
	changed chan struct{} // closed and replaced when the targets change
	turn    int           // where the next search begins, so that equally loaded targets alternate
}

// assignment records that one client session uses a target. It exists from before the proxy connects to the target. Its
// context is cancelled with errRoleLost when the target is no longer listed.
type seat struct {
	Target

	ctx    context.Context
	cancel context.CancelCauseFunc
	since  time.Time
	roster *roster
}

func newRoster() *roster {
	return &roster{since: map[pair]time.Time{}, seats: map[pair]map[*seat]struct{}{}, changed: make(chan struct{})}
}

// setTargets replaces the list of targets, and cancels the sessions of targets that are no longer listed. It returns
// the number of cancelled sessions for each such target.
func (r *roster) update(targets []Target) map[Target]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(r.targets, targets) {
		return nil
	}
	listed := map[pair]bool{}
	for _, t := range targets {
		listed[t.pair()] = true
		if _, ok := r.since[t.pair()]; !ok {
			r.since[t.pair()] = time.Now()
		}
	}
	ended := map[Target]int{}
	for _, t := range r.targets {
		p := t.pair()
		if listed[p] {
			continue
		}
		for s := range r.seats[p] {
			s.cancel(errDeposed)
		}
		if n := len(r.seats[p]); n > 0 {
			ended[t] = n
		}
		delete(r.seats, p)
		delete(r.since, p)
	}
	r.targets = slices.Clone(targets)
	close(r.changed)
	r.changed = make(chan struct{})
	return ended
}

// assign assigns a session to the target with the fewest sessions. It skips draining targets and the targets in the
// argument avoid. If no target remains, assign returns nil and a channel that is closed when the targets change.
func (r *roster) take(ctx context.Context, avoid map[pair]bool) (*seat, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	best := -1
	for i := range r.targets {
		i = (i + r.turn) % len(r.targets)
		t := r.targets[i]
		if t.Draining || avoid[t.pair()] {
			continue
		}
		if best < 0 || len(r.seats[t.pair()]) < len(r.seats[r.targets[best].pair()]) {
			best = i
		}
	}
	if best < 0 {
		return nil, r.changed
	}
	r.turn = best + 1
	t := r.targets[best]
	s := &seat{Target: t, since: r.since[t.pair()], roster: r}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	if r.seats[t.pair()] == nil {
		r.seats[t.pair()] = map[*seat]struct{}{}
	}
	r.seats[t.pair()][s] = struct{}{}
	return s, nil
}

// release removes the session from its target's count, and cancels the assignment's context.
func (s *seat) release() {
	s.roster.mu.Lock()
	defer s.roster.mu.Unlock()
	delete(s.roster.seats[s.pair()], s)
	s.cancel(nil)
}

// listTargets returns a copy of the targets, including draining targets.
func (r *roster) list() []Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.targets)
}

// serverStats returns the name, address and session count of each target, for status output.
func (r *roster) servers() []ServerStats {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []ServerStats
	for _, t := range r.targets {
		out = append(out,
			ServerStats{Name: t.Name, Addr: t.Addr, Sessions: len(r.seats[t.pair()]), Draining: t.Draining})
	}
	return out
}
