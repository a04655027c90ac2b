package switchover

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/peer"
	"matriarch/internal/poll"
	"matriarch/internal/proxy"
)

const (
	// countTimeout is short, so that a proxy that does not answer is skipped before any client waits.
	countTimeout = time.Second
	// holdRetryDelay is how long sessions run freely after an attempt to hold them has failed.
	holdRetryDelay = 500 * time.Millisecond
)

// holdSessions makes all proxies park the sessions of the group's primary. An attempt is brief, because an open
// transaction may be waiting for a parked session. After pause_lock_timeout the busy sessions are left to end.
func (pl Planner) holdSessions(ctx context.Context, s *fsm.State, g fsm.Group) {
	deadline := time.Now().Add(s.Cluster.Settings.PauseLockTimeout)
	for ctx.Err() == nil {
		isLast := g.Op.Force || g.Op.FromUnhealthy || time.Now().After(deadline)
		answered, result := pl.countBusySessions(ctx, s, g)
		if result.Busy > 0 && !isLast {
			// A former Raft leader may have parked the sessions.
			pl.askProxies(ctx, answered, newHoldRequest(g, proxy.Release))
			poll.Sleep(ctx, poll.Interval)
			continue
		}
		if _, result = pl.askProxies(ctx, answered, newHoldRequest(g, proxy.Park)); result.Busy == 0 || isLast {
			return
		}
		pl.askProxies(ctx, answered, newHoldRequest(g, proxy.Release))
		poll.Sleep(ctx, holdRetryDelay)
	}
}

// openSpareBackends makes all proxies log their sessions in to the candidate, so that clients need not wait for that.
func (pl Planner) openSpareBackends(ctx context.Context, s *fsm.State, g fsm.Group, candidate fsm.NodeID) {
	answered, _ := pl.countBusySessions(ctx, s, g)
	request := newHoldRequest(g, proxy.OpenSpares)
	request.Candidate = candidate
	pl.askProxies(ctx, answered, request)
}

// countBusySessions asks the proxies that move the group's sessions, and also returns those that have answered.
func (pl Planner) countBusySessions(ctx context.Context, s *fsm.State, g fsm.Group) ([]fsm.Node, proxy.HoldResult) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	nodes := slices.DeleteFunc(s.ProxiesTo(g.ID), func(n fsm.Node) bool { return !n.Proxy.MovesSessions })
	return pl.askProxies(ctx, nodes, newHoldRequest(g, proxy.CountBusy))
}

func newHoldRequest(g fsm.Group, action proxy.HoldAction) proxy.HoldRequest {
	return proxy.HoldRequest{Action: action, Group: g.ID, Operation: g.Op.ID, Limit: decide.MaxPause}
}

// askProxies sends a request to the nodes concurrently. It returns those that have answered, and their results.
func (pl Planner) askProxies(
	ctx context.Context, nodes []fsm.Node, request proxy.HoldRequest,
) (answered []fsm.Node, sum proxy.HoldResult) {
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, n := range nodes {
		calls.Go(func() {
			result, err := peer.HoldSessions.Send(ctx, pl.Env.Router, n, request)
			if err != nil {
				pl.Env.Log.Warn("a proxy does not answer, so its sessions may end", "node", n.Name, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			answered = append(answered, n)
			sum.Add(result)
		})
	}
	calls.Wait()
	return answered, sum
}
