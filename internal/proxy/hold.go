package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/poll"
)

const (
	// transactionWait is how long one Park request waits for open transactions.
	transactionWait = 250 * time.Millisecond
	// loginStallLimit is how long a client may take for its part of a login before a hold ignores it. The client is not
	// authenticated yet, but an overloaded host can need more than a second for SCRAM.
	loginStallLimit = 3 * time.Second
	// loginWait is how long one Park request waits for a login. A slower one counts as an open transaction.
	loginWait = time.Second
	// probeTimeout is how long the proxy waits for its own queries, which take longer with more sessions.
	probeTimeout = 5 * time.Second
	holdInterval = time.Millisecond
	maxListed    = 100
	// minIdleTime is the time without a transaction after which a session will probably stay idle until the pause.
	minIdleTime = time.Second
	// minIdleSessions is the number of idle sessions from which the exits of their backends would lengthen the pause.
	// Fewer keep their backends, which an operation that is rolled back then leaves untouched.
	minIdleSessions = 20
	// maxPreparations limits the concurrent logins and probes before the pause, because the servers are still in use.
	maxPreparations = 4
	// slowPreparation is the time after which one no longer counts toward that limit. Any role can delay its logins.
	slowPreparation = 250 * time.Millisecond
	// maxSpareAge ends the spare backends if the proxy never learns the outcome of their switchover.
	maxSpareAge = 10 * time.Minute
)

// HoldAction is what a HoldRequest asks for.
type HoldAction string

// These are the actions.
const (
	OpenSpares HoldAction = "open_spares" // Prepare the sessions for their move, while they continue.
	CountBusy  HoldAction = "count_busy"  // Count the sessions that have been busy for longer than transactionWait.
	Park       HoldAction = "park"        // Park as many sessions as possible, and count the busy ones.
	Release    HoldAction = "release"
	Inspect    HoldAction = "inspect"    // List the sessions that could not move.
	ListEnded  HoldAction = "list_ended" // List the sessions that an operation has ended.
	// CountReaders counts as busy the sessions that the port for standbys has on the server Candidate, and can move.
	CountReaders HoldAction = "count_readers"
)

// HoldRequest concerns the sessions of one group's primary. A hold ends by itself when its operation is rolled back.
// A major upgrade names fsm.NoGroup, and the proxy's agent repeats the request for each group.
type HoldRequest struct {
	Action    HoldAction    `json:"action"`
	Group     fsm.GroupID   `json:"group"`
	Operation string        `json:"operation,omitempty"` // the ID of the switchover or restart
	Limit     time.Duration `json:"limit,omitempty"`     // the longest duration of the hold
	// TransactionLimit is the age up to which an open transaction counts in HoldResult.Finishing.
	TransactionLimit time.Duration `json:"transaction_limit,omitempty"`
	// Candidate is the node that a switchover will promote. The proxy's own agent looks up CandidateAddr.
	Candidate     fsm.NodeID `json:"candidate,omitempty"`
	CandidateAddr string     `json:"candidate_addr,omitempty"`
	// ClosesIdle makes OpenSpares close the backends of the idle sessions that it has restored on the candidate.
	ClosesIdle bool `json:"closes_idle,omitempty"`

	server fsm.NodeID // selects one of the group's servers on the port for standbys
}

// HoldResult is the answer to a HoldRequest.
type HoldResult struct {
	Busy      int                `json:"busy"`                // sessions that cannot be parked yet
	Finishing int                `json:"finishing,omitempty"` // busy sessions within the TransactionLimit
	Moving    int                `json:"moving,omitempty"`    // sessions whose outcome ListEnded does not know yet
	Unmovable []UnmovableSession `json:"unmovable,omitempty"`
	Unlisted  int                `json:"unlisted,omitempty"` // further unmovable sessions, also those that pass through
	// HeldMS is how long new transactions have waited for the open ones, in milliseconds. It is 0 after a brief wait.
	HeldMS int64 `json:"held_ms,omitempty"`
	// Unfinished counts the steps that sessions still need after OpenSpares has run out of time.
	Unfinished int `json:"unfinished,omitempty"`
	// HasUnread means that there are such steps. Release 0.3.0 sends and reads only this field.
	HasUnread bool `json:"has_unread,omitempty"`
}

// Add merges another result into r.
func (r *HoldResult) Add(other HoldResult) {
	listed := min(len(other.Unmovable), maxListed-len(r.Unmovable))
	r.Busy += other.Busy
	r.Finishing += other.Finishing
	r.Moving += other.Moving
	r.HeldMS = max(r.HeldMS, other.HeldMS)
	r.Unfinished += other.Unfinished
	r.HasUnread = r.HasUnread || other.HasUnread
	r.Unlisted += other.Unlisted + len(other.Unmovable) - listed
	r.Unmovable = append(r.Unmovable, other.Unmovable[:listed]...)
}

// UnmovableSession describes a session that a switchover would end, or has ended.
type UnmovableSession struct {
	SessionInfo
	Reason string `json:"reason"`
}

// holds tracks the movable sessions of one listener, and the holds on their servers.
type holds struct {
	customParameters []string
	inspecting       sync.Mutex

	mu       sync.Mutex
	sessions map[*movableConn]targetKey
	active   map[targetKey]hold
	outcomes map[fsm.GroupID]outcome
}

// outcome records which sessions the last switchover or restart of a group has ended.
type outcome struct {
	operation     string
	formerPrimary targetKey
	ended         HoldResult
}

type hold struct {
	*session.Hold
	cancel context.CancelFunc
	began  time.Time
}

func newHolds(customParameters []string) *holds {
	return &holds{
		customParameters: customParameters, sessions: map[*movableConn]targetKey{},
		active: map[targetKey]hold{}, outcomes: map[fsm.GroupID]outcome{},
	}
}

// register records a session's server, and returns that server's hold, or nil.
func (all *holds) register(c *movableConn, key targetKey) *session.Hold {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.sessions[c] = key
	c.session.SetHold(all.active[key].Hold)
	return all.active[key].Hold
}

func (all *holds) unregister(c *movableConn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.sessions, c)
}

func (all *holds) list(keep func(*movableConn, targetKey) bool) (found []*movableConn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for c, key := range all.sessions {
		if keep(c, key) {
			found = append(found, c)
		}
	}
	return found
}

// begin holds the sessions of a server, and returns since when they are held. If a switchover or restart holds them
// already, it gives those that have met a lock another try.
func (all *holds) begin(ctx context.Context, key targetKey, operation string, limit time.Duration) time.Time {
	all.mu.Lock()
	defer all.mu.Unlock()
	if old := all.active[key]; old.Hold != nil && old.Operation != "" {
		for c, at := range all.sessions {
			if at == key && operation == old.Operation && c.session.Status().Obstacle == session.LockObstacle {
				c.session.SetHold(old.Hold)
			}
		}
		return old.began
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	h := hold{session.NewHold(ctx, operation, all.customParameters), cancel, time.Now()}
	h.OnlyPauses = key.epoch.IsZero() && !fsm.IsUpgradeOperation(operation)
	all.replace(key, h)
	context.AfterFunc(ctx, func() { all.releaseIf(key, func(current hold) bool { return current.Hold == h.Hold }) })
	return h.began
}

func (all *holds) releaseIf(key targetKey, isOver func(hold) bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if h, exists := all.active[key]; exists && isOver(h) {
		all.replace(key, hold{})
		delete(all.active, key)
	}
}

// replace ends a server's hold, and gives its sessions the next one. The caller holds all.mu.
func (all *holds) replace(key targetKey, next hold) {
	if old, exists := all.active[key]; exists {
		old.cancel()
	}
	all.active[key] = next
	for c, at := range all.sessions {
		if at == key {
			c.session.SetHold(next.Hold)
		}
	}
}

// releaseRolledBack ends the holds of the servers that have remained the primary after their operation.
func (all *holds) releaseRolledBack(targets []Target) {
	for _, t := range targets {
		all.releaseIf(t.key(), func(h hold) bool { return h.Operation != "" && h.Operation != t.Operation })
	}
}

func (all *holds) listSessions(key targetKey) []*movableConn {
	return all.list(func(_ *movableConn, at targetKey) bool { return at == key })
}

// countLongBusy counts the sessions of a server that have been busy for longer than a Park request would wait.
func (all *holds) countLongBusy(key targetKey) (count int) {
	for _, c := range all.listSessions(key) {
		status := c.session.Status()
		isSlowLogin := status.BusyFor >= loginWait && !c.hasStalledLogin.Load()
		if status.BusyFor > transactionWait && (!status.IsLoggingIn || isSlowLogin) {
			count++
		}
	}
	return count
}

// listUnparked describes the held sessions that are not parked. The boolean is true if some will be parked soon.
func listUnparked(sessions []*movableConn, transactionLimit time.Duration) (r HoldResult, isPending bool) {
	for _, c := range sessions {
		status := c.session.Status()
		switch {
		case status.Obstacle == session.LockObstacle: // The lock may be gone at the next attempt.
			r.Busy++
		case !status.IsHeld || status.Phase == session.Parked || status.IsLoggingIn && c.hasStalledLogin.Load():
		case status.IsLoggingIn && status.BusyFor < loginWait:
			isPending = true
		case status.BusyFor > 0:
			r.Busy++
			if !status.IsLoggingIn { // The names in a startup packet are not verified yet.
				status.Obstacle = session.BusyObstacle
			}
			if status.BusyFor < transactionLimit {
				r.Finishing++
			}
		default:
			isPending, status.Obstacle = true, session.SlowProbeObstacle
		}
		if status.Obstacle != "" {
			r.Add(HoldResult{Unmovable: []UnmovableSession{{c.describe(status), string(status.Obstacle)}}})
		}
	}
	return r, isPending
}

// Hold carries out a request of the Raft leader, or of a dry run.
func (p *Proxy) Hold(ctx context.Context, r HoldRequest) (sum HoldResult, _ error) {
	for _, l := range p.listeners {
		switch {
		case l.Kind == Standby && fsm.IsUpgradeOperation(r.Operation):
			sum.Add(l.holdReadersForUpgrade(ctx, r))
		case l.Kind == Standby:
			sum.Add(l.holdReaders(ctx, r))
		case r.Action != CountReaders && (l.Kind == Primary) == (r.Group == 0):
			result, err := l.hold(ctx, r)
			if err != nil {
				return result, err
			}
			sum.Add(result)
		}
	}
	return sum, nil
}

func (l *listener) hold(ctx context.Context, r HoldRequest) (result HoldResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if r.Action == ListEnded {
		return l.holds.awaitOutcome(ctx, r)
	}
	t, err := l.balancer.awaitTarget(ctx, func(t Target) bool {
		return t.Group == r.Group && t.Operation == r.Operation && (r.server == "" || t.Node == r.server)
	})
	if err != nil {
		return result, errors.New("the proxy knows no such primary, or another operation is running")
	}
	isOwn := func(h hold) bool { return h.Operation == r.Operation }
	switch r.Action {
	case OpenSpares:
		unfinished := l.prepareSessions(ctx, t, r)
		return HoldResult{Unfinished: unfinished, HasUnread: unfinished > 0}, nil
	case CountBusy:
		return HoldResult{Busy: l.holds.countLongBusy(t.key())}, nil
	case Release:
		l.holds.releaseIf(t.key(), isOwn)
		return result, nil
	case Inspect:
		return l.inspect(ctx, t)
	case Park:
	default:
		return result, fmt.Errorf("unknown action %q", r.Action)
	}
	heldSince := l.holds.begin(ctx, t.key(), r.Operation, r.Limit)
	l.holds.releaseRolledBack(l.balancer.listTargets())
	for began := time.Now(); ; {
		sessions := l.holds.listSessions(t.key())
		result, isPending := listUnparked(sessions, r.TransactionLimit)
		isDone := !isPending && (result.Busy == 0 || time.Since(began) > transactionWait)
		if !isDone && poll.Sleep(ctx, holdInterval*time.Duration(1+len(sessions)/200)) {
			continue
		}
		ended := HoldResult{Unlisted: l.balancer.countPassThroughSessions(t.key())}
		if began.Sub(heldSince) > transactionWait { // The Raft leader has repeated its request.
			ended.HeldMS = time.Since(heldSince).Milliseconds()
		}
		l.holds.resetOutcome(t, ended)
		result.Add(ended)
		return result, nil
	}
}

// prepareSessions does the work of a move that need not wait for the pause, until ctx ends. The most useful work comes
// first: the sessions in use log in to the candidate, the states of the idle ones are read, and then all are restored
// on the candidate. Without a candidate there are no logins. The spare backends that are left at the end of the
// operation are closed. The result is HoldResult.Unfinished.
func (l *listener) prepareSessions(ctx context.Context, primary Target, r HoldRequest) int {
	sessions := l.holds.listSessions(primary.key())
	var inUse, idle []*movableConn
	for _, c := range sessions {
		if c.session.IdleFor() < minIdleTime {
			inUse = append(inUse, c)
		} else {
			idle = append(idle, c)
		}
	}
	var calls sync.WaitGroup
	var unfinished atomic.Int64
	slots := make(chan struct{}, maxPreparations)
	startEach := func(sessions []*movableConn, prepare func(*movableConn) (isDone bool)) {
		for _, c := range sessions {
			slots <- struct{}{}
			freeSlot := sync.OnceFunc(func() { <-slots })
			time.AfterFunc(slowPreparation, freeSlot)
			calls.Go(func() {
				defer l.recoverFromPanic()
				defer freeSlot()
				if !prepare(c) {
					unfinished.Add(1)
				}
			})
		}
	}
	operation, endOperation := context.WithTimeout(context.WithoutCancel(ctx), maxSpareAge)
	h := session.NewHold(ctx, primary.Operation, l.holds.customParameters)
	h.ReadsAhead = true
	estimating := session.NewHold(ctx, primary.Operation, l.holds.customParameters)
	estimating.ReadsAhead = true
	estimating.Estimates = true
	closing := session.NewHold(ctx, primary.Operation, l.holds.customParameters)
	closing.ReadsAhead = true
	closing.ClosesUntil = operation
	closesIdle := r.ClosesIdle && len(idle) >= minIdleSessions
	hasReturned := func(c *movableConn) bool { return c.session.IdleFor() < minIdleTime }
	startEach(inUse, func(c *movableConn) bool { return c.session.OpenSpare(ctx, c, r.CandidateAddr) })
	read := func(c *movableConn) bool { return hasReturned(c) || c.session.ReadAhead(h) }
	startEach(idle, read)
	startEach(inUse, func(c *movableConn) bool {
		return c.session.Estimate(estimating) && c.session.RestoreOnSpare(ctx, c, r.CandidateAddr)
	})
	startEach(idle, func(c *movableConn) bool { // The first read may still be running.
		return read(c) && c.session.RestoreOnSpare(ctx, c, r.CandidateAddr) &&
			(!closesIdle || hasReturned(c) || c.session.CloseBackend(closing))
	})
	calls.Wait()
	go func() {
		_, _ = l.balancer.awaitTarget(operation, func(t Target) bool {
			return t.Group == primary.Group && t.Operation != primary.Operation
		})
		endOperation()
		for _, c := range sessions {
			c.session.DiscardPreparations()
		}
	}()
	return int(unfinished.Load())
}

// resetOutcome begins the record of a primary's operation with what is known before the primary stops.
func (all *holds) resetOutcome(t Target, ended HoldResult) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.outcomes[t.Group] = outcome{t.Operation, t.key(), ended}
}

func (all *holds) recordEnded(group fsm.GroupID, s UnmovableSession) {
	all.mu.Lock()
	defer all.mu.Unlock()
	o := all.outcomes[group]
	o.ended.Add(HoldResult{Unmovable: []UnmovableSession{s}})
	all.outcomes[group] = o
}

// awaitOutcome waits until every session of a completed operation has moved or ended, or until ctx ends.
func (all *holds) awaitOutcome(ctx context.Context, r HoldRequest) (HoldResult, error) {
	for {
		all.mu.Lock()
		o := all.outcomes[r.Group]
		for c, at := range all.sessions {
			if at == o.formerPrimary || c.session.Status().MovingFor == r.Operation {
				o.ended.Moving++
			}
		}
		all.mu.Unlock()
		if o.operation != r.Operation {
			return HoldResult{}, errors.New("the proxy has no record of this operation")
		}
		if o.ended.Moving == 0 || !poll.Sleep(ctx, poll.Interval) {
			return o.ended, nil
		}
	}
}

// awaitTarget waits until a matching target is listed.
func (r *balancer) awaitTarget(ctx context.Context, matches func(Target) bool) (Target, error) {
	for {
		r.mu.Lock()
		targets, changed := r.targets, r.changed
		r.mu.Unlock()
		if i := slices.IndexFunc(targets, matches); i >= 0 {
			return targets[i], nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return Target{}, ctx.Err()
		}
	}
}

func (r *balancer) countPassThroughSessions(key targetKey) (count int) {
	for _, s := range r.listAssignments() {
		if s.key() == key && s.passesThrough.Load() {
			count++
		}
	}
	return count
}
