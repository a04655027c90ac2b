package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/admin"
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

// Reload makes the given nodes read their configuration files again, one node after the other. Reload continues
// after an error, and returns the sorted names of the reloaded nodes.
func Reload(ctx context.Context, r *Runner, nodes []fsm.Node) (reloaded []string, errs error) {
	for _, n := range nodes {
		if err := reloadNode(ctx, r, n); err != nil {
			errs = errors.Join(errs, err)
		} else {
			reloaded = append(reloaded, n.Name)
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
	return OrUnfinished(err, "the agent on %s has not restarted and caught up with the cluster: see 'journalctl -u "+
		"matriarch' there", n.Name)
}

// hasReloaded reports whether a node's agent has restarted between the two statuses, and has caught up with the cluster
// again. A node that had no Raft leader cannot catch up, so its restart is enough.
func hasReloaded(before, after view.Status) bool {
	hasCaughtUp := after.Raft.Leader != "" && after.State != nil &&
		(before.State == nil || after.State.Index >= before.State.Index)
	return after.AgentStarted.After(before.AgentStarted) && (hasCaughtUp || before.Raft.Leader == "")
}
