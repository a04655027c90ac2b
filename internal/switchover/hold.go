package switchover

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/proxy"
	"matriarch/internal/util/poll"
)

const (
	// countTimeout is short, so that a proxy that does not answer is skipped before any client waits.
	countTimeout = time.Second
	// holdRetryDelay is how long sessions run freely after an attempt to hold them has failed.
	holdRetryDelay = 500 * time.Millisecond
	// minPreparations is the least progress for which a request to prepare the sessions is repeated. Any role can make
	// its logins slow, and must not be able to delay a switchover for long.
	minPreparations = 10
	// maxHastyRequests limits those requests in a forced operation, and if the proxies do not count their progress.
	maxHastyRequests = 3
)

// holdSessions makes all proxies park the sessions of the group's primary. For up to pause_lock_timeout it looks for a
// moment without slow transactions. These attempts are brief, because a transaction may wait for a parked session.
func (pl Planner) holdSessions(ctx context.Context, s *fsm.State, g fsm.Group) {
	limit := s.Cluster.Settings.PauseLockTimeout
	if g.Op.Force || g.Op.FromUnhealthy {
		limit = 0
	}
	for deadline := time.Now().Add(limit); ctx.Err() == nil; {
		answered, result := pl.countBusySessions(ctx, s, g)
		if !time.Now().Before(deadline) {
			pl.drainSessions(ctx, answered, g, limit)
			return
		}
		delay := poll.Interval
		if result.Busy == 0 {
			_, result = pl.askProxies(ctx, answered, newHoldRequest(g, proxy.Park))
			if result.Busy == 0 {
				return
			}
			delay = holdRetryDelay
		}
		// Even without an attempt, a former Raft leader may have parked the sessions.
		pl.askProxies(ctx, answered, newHoldRequest(g, proxy.Release))
		poll.Sleep(ctx, delay)
	}
}

// drainSessions holds new transactions until each open one has ended or has lasted for limit. The sessions that are
// still busy then are left to end.
func (pl Planner) drainSessions(ctx context.Context, nodes []fsm.Node, g fsm.Group, limit time.Duration) {
	request := newHoldRequest(g, proxy.Park)
	request.TransactionLimit, request.Limit = limit, request.Limit+limit
	var result proxy.HoldResult
	for deadline := time.Now().Add(limit); ctx.Err() == nil; {
		// A transaction that has ended during a request may have kept another session from being parked.
		hadTransactions := result.Finishing > 0
		nodes, result = pl.askProxies(ctx, nodes, request)
		if result.Busy == 0 || result.Finishing == 0 && !hadTransactions || time.Now().After(deadline) {
			return
		}
	}
}

// maxRecordedSessions is the number of ended sessions that fit into a stored reason.
const maxRecordedSessions = 8

// DescribeSessions says for the history what a completed switchover or restart has cost the proxies' sessions. The
// result is zero if all of them have moved after a brief pause.
func (pl Planner) DescribeSessions(ctx context.Context, s *fsm.State, g fsm.Group) fsm.Reason {
	request := proxy.HoldRequest{Action: proxy.ListEnded, Group: g.ID, Operation: g.LastOp.ID}
	nodes, sum := pl.askProxies(ctx, listMovingProxies(s, g), request)
	for deadline := time.Now().Add(2 * decide.MaxPause); sum.Moving > 0 && time.Now().Before(deadline); {
		nodes, sum = pl.askProxies(ctx, nodes, request) // A proxy answers after 5 s if sessions are still moving.
	}
	var parts []fsm.Reason
	if sum.HeldMS > 0 {
		parts = append(parts, fsm.ReasonSessionsHeld.With(sum.HeldMS))
	}
	if count := len(sum.Unmovable) + sum.Unlisted; count > 0 {
		parts = append(parts, fsm.ReasonSessionsEnded.With(count))
	}
	for _, u := range sum.Unmovable[:min(len(sum.Unmovable), maxRecordedSessions)] {
		parts = append(parts, fsm.ReasonSessionEnded.With(u.PID, coded.Role(u.User), coded.Database(u.Database),
			u.Reason))
	}
	if parts == nil {
		return fsm.Reason{}
	}
	return fsm.JoinReasons(parts...)
}

func listMovingProxies(s *fsm.State, g fsm.Group) []fsm.Node {
	return slices.DeleteFunc(s.Servers(), func(n fsm.Node) bool {
		// The coordinator's readers query the workers too.
		return !n.Proxy.MovesSessions || !n.Proxy.RoutesTo(g.ID) && n.Proxy.StandbyAddress == ""
	})
}

// prepareSessions makes all proxies read their sessions, and in a switchover restore them on the candidate, so that
// clients need not wait for that.
func (pl Planner) prepareSessions(ctx context.Context, s *fsm.State, g fsm.Group, candidate fsm.NodeID) {
	answered, _ := pl.countBusySessions(ctx, s, g)
	request := newHoldRequest(g, proxy.OpenSpares)
	answered = pl.repeatWhileAdvancing(ctx, g, answered, request) // A request without a candidate only reads.
	if g.Op.Kind == fsm.Switchover {
		request.Candidate = candidate
		pl.repeatWhileAdvancing(ctx, g, answered, request)
	}
}

// closeIdleBackends makes all proxies close the backends of the idle sessions that are restored on the candidate. Their
// exits would delay the shutdown.
func (pl Planner) closeIdleBackends(ctx context.Context, s *fsm.State, g fsm.Group, candidate fsm.NodeID) {
	answered, _ := pl.countBusySessions(ctx, s, g)
	request := newHoldRequest(g, proxy.OpenSpares)
	request.Candidate = candidate
	request.ClosesIdle = true
	pl.repeatWhileAdvancing(ctx, g, answered, request)
}

// repeatWhileAdvancing sends a request until the proxies have finished its work, or make too little progress. It
// returns the nodes that have answered.
func (pl Planner) repeatWhileAdvancing(
	ctx context.Context, g fsm.Group, nodes []fsm.Node, request proxy.HoldRequest,
) []fsm.Node {
	for sent, before := 1, math.MaxInt; ; sent++ {
		var result proxy.HoldResult
		nodes, result = pl.askProxies(ctx, nodes, request)
		isCounted := result.Unfinished > 0 // A proxy of release 0.3.0 does not count.
		isStalled := isCounted && before-result.Unfinished < minPreparations
		isLimited := g.Op.Force || !isCounted
		if !result.HasUnread || isStalled || isLimited && sent >= maxHastyRequests {
			return nodes
		}
		before = result.Unfinished
	}
}

// countBusySessions asks the proxies that move the group's sessions, and also returns those that have answered.
func (pl Planner) countBusySessions(ctx context.Context, s *fsm.State, g fsm.Group) ([]fsm.Node, proxy.HoldResult) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	return pl.askProxies(ctx, listMovingProxies(s, g), newHoldRequest(g, proxy.CountBusy))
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
			result, err := proxy.HoldSessions.Send(ctx, pl.Env.Router, n, request)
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
