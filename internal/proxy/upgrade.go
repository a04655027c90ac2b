package proxy

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"matriarch/internal/proxy/session"
)

// A major upgrade stops the standbys too, so their readers move like the sessions of a primary. The Source lists no
// server for readers from the stop of the primaries until clients may return.

// standbyGrace is how long a reader waits for a standby once the primary could serve it. On the primary, it would have
// to leave again.
const standbyGrace = 3 * time.Second

// holdReadersForUpgrade carries out a request for each of the group's servers on the port for standbys.
func (l *listener) holdReadersForUpgrade(ctx context.Context, r HoldRequest) (sum HoldResult) {
	if r.Action == ListEnded { // A listener records the outcome for only one server of each group.
		return sum
	}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, t := range l.balancer.listTargets() {
		if t.Group != r.Group {
			continue
		}
		request := r
		request.server = t.Node
		calls.Go(func() {
			result, _ := l.hold(ctx, request) // A server that is no longer listed has no sessions.
			mu.Lock()
			defer mu.Unlock()
			sum.Add(result)
		})
	}
	calls.Wait()
	return sum
}

// forgetUnlistedReaders detaches the holds of readers from the servers that are no longer listed. The parked sessions
// keep their hold, which must not count as rolled back when the same node is listed again.
func (all *holds) forgetUnlistedReaders(targets []Target) {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.active, func(key targetKey, _ hold) bool {
		return key.epoch.IsZero() && !slices.ContainsFunc(targets, func(t Target) bool { return t.key() == key })
	})
}

// awaitServerForReader is AwaitSuccessor for the port for standbys. It accepts only a server that has all that the
// session may have read.
func (c *movableConn) awaitServerForReader(ctx context.Context, operation string) (session.Server, error) {
	old := c.assigned
	isSuccessor := func(t Target) bool {
		hasSameData := t.Node == old.Node || t.Group == old.Group && t.PromotedBy == operation
		return hasSameData && t.Operation != operation && !t.Draining
	}
	if _, err := c.l.balancer.awaitTarget(ctx, isSuccessor); err != nil {
		return session.Server{}, errors.New("there was no server for readers in time")
	}
	graceCtx, cancel := context.WithTimeout(ctx, standbyGrace)
	defer cancel()
	_, _ = c.l.balancer.awaitTarget(graceCtx, func(t Target) bool { return isSuccessor(t) && !t.IsLastResort })
	next, _ := c.l.balancer.assignExcept(c.ctx, func(t Target) bool { return !isSuccessor(t) })
	server, err := c.reassign(next)
	if err == nil {
		stop := c.leaveAfter(next.unwanted, detailUnwanted)
		context.AfterFunc(next.ctx, func() { stop() })
	}
	return server, err
}
