package citusadmin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/admin"
)

const (
	rebalanceLook = 2 * time.Second
	rebalanceWait = 30 * time.Minute // for a group to be registered; then an operator has to look anyway
)

// RebalanceAfterJoin moves shards to the group that this node was joined to, once it is registered with Citus.
func (n *Admin) RebalanceAfterJoin(ctx context.Context) error {
	file := n.Dir.RebalanceFile()
	st, err := os.Stat(file)
	if err != nil || n.Citus == nil {
		return nil
	}
	tick := time.NewTicker(rebalanceLook)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		job, err := n.rebalanceNow(ctx)
		switch {
		case err == nil:
			n.Log.Info("shards move to the new group", "group", n.Config.Node.Group, "jobs", job)
		case time.Since(st.ModTime()) > rebalanceWait:
			n.Log.Error("the rebalance asked for at the join was given up: start it with 'matriarch citus rebalance'", "error", err)
		default:
			n.Log.Debug("not rebalanced yet", "error", err)
			continue
		}
		if err := account.Own(func() error { return os.Remove(file) }); err != nil && !errors.Is(err, fs.ErrNotExist) {
			n.Log.Warn("could not clear the rebalance request", "file", file, "error", err)
		}
		return nil
	}
}

// rebalanceNow asks the leader, if the group's primary is registered and in sync in every database.
func (n *Admin) rebalanceNow(ctx context.Context) (jobs []int64, err error) {
	s := n.State()
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	g := fsm.GroupID(n.Config.Node.Group)
	for _, d := range n.Citus.Admin.Status(ctx, ws) {
		there := slices.ContainsFunc(d.Nodes, func(x citus.NodeStatus) bool {
			return x.Group == 0 && slices.ContainsFunc(x.Rows, func(r citus.NodeRow) bool { return r.Group == g && r.Role == "primary" && r.Synced })
		})
		if !there {
			return nil, fmt.Errorf("group %d is not registered in database %s yet", g, d.Database)
		}
	}
	leader, ok := s.Nodes[n.Consensus.Status().Leader]
	if !ok {
		return nil, errors.New("there is no Raft leader just now")
	}
	out, err := admin.CitusRebalance.Send(ctx, n.Router, leader, admin.CitusRequest{})
	for _, a := range out {
		jobs = append(jobs, a.Job)
		if a.Error != "" {
			err = errors.Join(err, fmt.Errorf("database %s: %s", a.Database, a.Error))
		}
	}
	return jobs, err
}
