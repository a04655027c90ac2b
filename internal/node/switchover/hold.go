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
	nodes := slices.DeleteFunc(s.ProxiesTo(g.ID), func(n fsm.Node) bool { return !n.Proxy.MovesSessions })
	deadline := time.Now().Add(s.Cluster.Settings.PauseLockTimeout)
	for ctx.Err() == nil {
		isLast := g.Op.Force || g.Op.FromUnhealthy || time.Now().After(deadline)
		countCtx, cancel := context.WithTimeout(ctx, countTimeout)
		answered, result := pl.askProxies(countCtx, nodes, g, proxy.CountBusy)
		cancel()
		if result.Busy > 0 && !isLast {
			pl.askProxies(ctx, answered, g, proxy.Release) // A former Raft leader may have parked the sessions.
			poll.Sleep(ctx, poll.Interval)
			continue
		}
		if _, result = pl.askProxies(ctx, answered, g, proxy.Park); result.Busy == 0 || isLast {
			return
		}
		pl.askProxies(ctx, answered, g, proxy.Release)
		poll.Sleep(ctx, holdRetryDelay)
	}
}

// askProxies sends a request to the nodes concurrently. It returns those that have answered, and their results.
func (pl Planner) askProxies(
	ctx context.Context, nodes []fsm.Node, g fsm.Group, action proxy.HoldAction,
) (answered []fsm.Node, sum proxy.HoldResult) {
	request := proxy.HoldRequest{Action: action, Group: g.ID, Operation: g.Op.ID, Limit: decide.MaxPause}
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
