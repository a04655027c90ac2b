package citusadmin

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus/plan"
	"matriarch/internal/admin"
)

// readTimeout limits one query of the Citus status or the rebalance progress in one database.
const readTimeout = 15 * time.Second

// readShared calls the function read for each database, to get the Citus status or the progress of a rebalance.
// Concurrent requests of the same kind share one call per database. This limits the load, because each call opens
// superuser connections and even read-only users can make these requests.
func (adm *Admin) readShared(
	ctx context.Context, ws []plan.Wanted, kind string, read func(context.Context, plan.Wanted) admin.CitusAnswer,
) ([]admin.CitusAnswer, error) {
	var g errgroup.Group
	answers := make([]admin.CitusAnswer, len(ws))
	for i, w := range ws {
		g.Go(func() (err error) {
			key := kind + " " + w.Database
			answers[i], err = adm.reads.Do(ctx, key, func(ctx context.Context) admin.CitusAnswer {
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

func (adm *Admin) readStatus(ctx context.Context, w plan.Wanted) admin.CitusAnswer {
	status := adm.Citus.Admin.Status(ctx, []plan.Wanted{w})[0]
	state := adm.Env.State()
	if port := state.Cluster.Settings.CitusPoolPort; port != 0 {
		if err := adm.tryPools(ctx, state, port, []string{w.Database}); err != nil {
			status.Problems = append(status.Problems, plan.PoolsFail.With(err))
		}
	}
	return admin.CitusAnswer{Database: w.Database, Status: &status}
}

func (adm *Admin) readProgress(ctx context.Context, w plan.Wanted) admin.CitusAnswer {
	progress, err := adm.Citus.Admin.Progress(ctx, w)
	answer := admin.CitusAnswer{Database: w.Database, Progress: &progress}
	if err != nil {
		answer.Error = explainLeaderChange(err).Error()
	}
	return answer
}
