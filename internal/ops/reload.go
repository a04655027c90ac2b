package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// reloadTimeout is how long an agent may take to restart.
const reloadTimeout = 30 * time.Second

// BeginReload asks a node to validate its configuration file and then to restart its agent. It does not wait for the
// restart.
func (r *Runner) BeginReload(ctx context.Context, n fsm.Node) error {
	_, err := admin.Reload.Send(ctx, r.Client, n, rpc.None{})
	return err
}

// Reload makes the given nodes read their configuration files again, one node after the other, and returns the sorted
// names of the reloaded nodes. It continues after a node has refused. It stops if an agent does not return in time,
// because restarting another one could cost the Raft majority.
func Reload(ctx context.Context, r *Runner, nodes []fsm.Node) (reloaded []string, errs error) {
	for i, n := range nodes {
		err := reloadNode(ctx, r, n)
		if err == nil {
			reloaded = append(reloaded, n.Name)
		}
		errs = errors.Join(errs, err)
		if _, isRestarting := errors.AsType[*UnfinishedError](err); isRestarting {
			for _, skipped := range nodes[i+1:] {
				errs = errors.Join(errs, fmt.Errorf("%s was not reloaded", skipped.Name))
			}
			break
		}
	}
	slices.Sort(reloaded)
	return reloaded, errs
}

// reloadNode asks a node to restart its agent with the current configuration file, and waits until the restarted agent
// can serve requests.
func reloadNode(ctx context.Context, r *Runner, n fsm.Node) error {
	before, err := r.FetchStatus(ctx, n)
	if err != nil {
		return fmt.Errorf("could not reload the configuration: %w", err)
	}
	if err := r.BeginReload(ctx, n); err != nil {
		return err
	}
	err = poll.Within(ctx, reloadTimeout, func(ctx context.Context) (bool, error) {
		st, err := r.FetchStatus(ctx, n)
		return err == nil && hasReloaded(before, st), nil
	})
	return OrUnfinished(err, "the agent on %s has not restarted and caught up with the cluster:"+
		"\nHINT: see 'journalctl -u matriarch' there", n.Name)
}

// hasReloaded reports whether a node's agent has restarted between the two statuses, and has caught up with the cluster
// again. A node that had no Raft leader cannot catch up, so its restart is enough.
func hasReloaded(before, after view.Status) bool {
	hasCaughtUp := after.Raft.Leader != "" && after.State != nil &&
		(before.State == nil || after.State.Index >= before.State.Index)
	return after.AgentStarted.After(before.AgentStarted) && (hasCaughtUp || before.Raft.Leader == "")
}
