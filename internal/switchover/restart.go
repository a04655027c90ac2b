package switchover

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/leader/restartguard"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

const (
	// restartOrderTimeout is how long a primary's restart waits for standbys that are restarting.
	restartOrderTimeout = 10 * time.Second
	// statusTimeout keeps a dead member from delaying the restart for long.
	statusTimeout = 2 * time.Second
)

// checkRestart returns an error if the group's primary must not restart. The front end has checked the request, but
// a scheduled restart begins much later.
func (pl Planner) checkRestart(ctx context.Context, s *fsm.State, g fsm.Group) error {
	if err := pl.checkStartable(ctx, s, s.Nodes[g.Lease.Holder]); err != nil || g.Op.Force {
		return err
	}
	return pl.awaitRestartOrder(ctx, g)
}

// checkStartable returns an error if the node's PostgreSQL would not start again. If the node does not answer, its last
// report decides.
func (pl Planner) checkStartable(ctx context.Context, s *fsm.State, n fsm.Node) error {
	conditions := pl.fetchServers(ctx, []fsm.Node{n})[0].LatestReport(s).Conditions
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if found, err := admin.CheckDataDir.Send(ctx, pl.Env.Router, n, rpc.None{}); err == nil {
		conditions = conditions.WithDataDirCheck(found)
	}
	return restartguard.CheckBlockers(s, n.ID, conditions)
}

// awaitRestartOrder waits until restartguard.CheckPrimary permits the restart of the group's primary. After a timeout
// it returns the last objection.
func (pl Planner) awaitRestartOrder(ctx context.Context, g fsm.Group) error {
	for end := time.Now().Add(restartOrderTimeout); ; {
		s := pl.Env.State()
		standbys := slices.DeleteFunc(slices.Clone(s.Members(g.ID)), func(n fsm.Node) bool {
			return n.ID == g.Lease.Holder
		})
		servers := pl.fetchServers(ctx, append([]fsm.Node{s.Nodes[g.Lease.Holder]}, standbys...))
		err := restartguard.CheckPrimary(s, servers[0], servers[1:])
		if err == nil || time.Now().After(end) || !poll.Sleep(ctx, 5*poll.Interval) {
			return err
		}
	}
}

// fetchServers asks the nodes for their reports, because the reports in the cluster state may predate a restart.
func (pl Planner) fetchServers(ctx context.Context, nodes []fsm.Node) []restartguard.Server {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	servers := make([]restartguard.Server, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() {
			servers[i].Node = n.ID
			if st, err := admin.Status.Send(ctx, pl.Env.Router, n, rpc.None{}); err == nil && st.Self != nil {
				servers[i].Report, servers[i].IsRestarting = st.Self.Report, st.Self.IsRestarting
			}
		})
	}
	all.Wait()
	return servers
}
