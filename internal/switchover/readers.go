package switchover

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/poll"
)

// readersQuietTime is how long a standby must have no readers, because a proxy may learn late that it is stopping.
const readersQuietTime = 250 * time.Millisecond

// GetDrainLimit returns how long a server that is about to stop waits for its clients' transactions.
func GetDrainLimit(s *fsm.State) time.Duration {
	return session.DismissalGrace + s.Cluster.Settings.PauseLockTimeout
}

// AwaitReadersLeft waits until the proxies have taken their readers away from a server that is about to stop, or until
// the limit for open transactions has passed. The proxies do that by themselves, as soon as they have a better server.
func AwaitReadersLeft(ctx context.Context, e *env.Env, server fsm.NodeID) {
	s := e.State()
	group := s.Nodes[server].Group
	if len(s.Members(group)) == 1 {
		return
	}
	nodes := slices.DeleteFunc(listMovingProxies(s, s.Groups[group]), func(n fsm.Node) bool {
		return group == 0 && n.Proxy.StandbyAddress == ""
	})
	request, lastBusy := proxy.HoldRequest{Action: proxy.CountReaders, Group: group, Candidate: server}, time.Now()
	_ = poll.Within(ctx, GetDrainLimit(s), func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, countTimeout)
		defer cancel()
		var readers proxy.HoldResult
		nodes, readers = Planner{Env: e}.askProxies(ctx, nodes, request)
		if readers.Busy > 0 {
			lastBusy = time.Now()
		}
		isSettled := s.Groups[group].Lease.Holder == server || time.Since(lastBusy) >= readersQuietTime
		return len(nodes) == 0 || readers.Busy == 0 && isSettled, nil
	})
}

// readersReplayLimit is how long paused readers wait for a standby that is slow to replay.
const readersReplayLimit = 2 * time.Second

// awaitReadersReplay waits until the coordinator's standbys have replayed the WAL that they have received. After a
// worker's switchover, their readers would otherwise query the former primary.
func awaitReadersReplay(ctx context.Context, e *env.Env, s *fsm.State) {
	if !slices.ContainsFunc(s.Servers(), func(n fsm.Node) bool { return n.Proxy.StandbyAddress != "" }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readersReplayLimit)
	defer cancel()
	var calls sync.WaitGroup
	for _, n := range s.Members(0) {
		if n.Report.StreamsIn(s.Groups[0].Epoch) && n.Report.Delay == "" && !s.EffectiveTags(n).NoLoadBalance {
			calls.Go(func() { _, _ = WaitReplay.Send(ctx, e.Router, n, 0) }) // The readers continue in any case.
		}
	}
	calls.Wait()
}
