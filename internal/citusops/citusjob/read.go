package citusjob

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/transport/rpc"
)

// readTimeout limits one query of the Citus status or the rebalance progress in one database.
const readTimeout = 15 * time.Second

// readShared calls the function read for each database, to get the Citus status or the progress of a rebalance.
// Concurrent requests of the same kind share one call per database. This limits the load, because each call opens
// superuser connections and even read-only users can make these requests.
func (adm *Admin) readShared(
	ctx context.Context, ws []plan.Wanted, kind string, read func(context.Context, plan.Wanted) citusops.Answer,
) ([]citusops.Answer, error) {
	var g errgroup.Group
	g.SetLimit(citus.MaxConcurrentReads)
	answers := make([]citusops.Answer, len(ws))
	for i, w := range ws {
		g.Go(func() (err error) {
			key := kind + " " + w.Database
			answers[i], err = adm.reads.Do(ctx, key, func(ctx context.Context) citusops.Answer {
				ctx, cancel := context.WithTimeout(ctx, readTimeout)
				defer cancel()
				return read(ctx, w)
			})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return answers, nil
}

func (adm *Admin) readStatus(ctx context.Context, w plan.Wanted) citusops.Answer {
	state := adm.Env.State()
	if current, err := plan.Want(state, w.Database, adm.findSilentNodes(ctx, state)...); err == nil {
		w = current
	}
	status := adm.Citus.Admin.Status(ctx, []plan.Wanted{w})[0]
	if port := state.Cluster.Settings.CitusPoolPort; port != 0 {
		if err := tryPools(ctx, adm.Citus.Admin, state, port, []string{w.Database}); err != nil {
			status.Problems = append(status.Problems, plan.PoolsFail.With(err))
		}
	}
	return citusops.Answer{Database: w.Database, Status: &status}
}

// leaderTimeout limits the wait for the Raft leader's status, which the Citus status can do without.
const leaderTimeout = 2 * time.Second

// findSilentNodes lists the nodes that send no keepalives to the Raft leader. It lists none if the leader does not
// answer, or is an arbiter.
func (adm *Admin) findSilentNodes(ctx context.Context, s *fsm.State) []fsm.NodeID {
	since := adm.Env.LastSeen(s)
	if leader, ok := s.Nodes[adm.Env.Consensus.Status().Leader]; since == nil && ok && !leader.IsArbiter() {
		ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
		st, _ := admin.Status.Send(ctx, adm.Env.Router, leader, rpc.None{})
		since = st.SinceKeepalive
	}
	if len(since) == 0 {
		return nil
	}
	return plan.SilentNodes(s, since)
}

func (adm *Admin) readProgress(ctx context.Context, w plan.Wanted) citusops.Answer {
	progress, err := adm.Citus.Admin.Progress(ctx, w)
	answer := citusops.Answer{Database: w.Database, Progress: &progress}
	if err != nil {
		answer.Error = explainLeaderChange(err).Error()
	}
	return answer
}
