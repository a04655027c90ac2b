package ops

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/poll"
	"matriarch/transport/rpc"
)

// reloadTimeout is how long an agent may take to restart.
const reloadTimeout = 30 * time.Second

// BeginReload has a node check its configuration file and then restart its agent. It does not wait for the restart.
func (r *Runner) BeginReload(ctx context.Context, n fsm.Node) error {
	_, err := admin.Reload.Send(ctx, r.Client, n, rpc.None{})
	return err
}

// Reload is BeginReload, and returns when the node answers with its new configuration.
func (r *Runner) Reload(ctx context.Context, n fsm.Node) error {
	before, err := r.fetchStatus(ctx, n)
	if err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	if err := r.BeginReload(ctx, n); err != nil {
		return err
	}
	err = poll.Within(ctx, reloadTimeout, func(ctx context.Context) (bool, error) {
		st, err := r.fetchStatus(ctx, n)
		return err == nil && st.Began.After(before.Began), nil
	})
	return orUnfinished(err, "reload %s: its agent has not restarted: see 'journalctl -u matriarch' there", n.Name)
}
