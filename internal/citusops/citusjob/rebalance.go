package citusjob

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
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

const (
	rebalanceRetryInterval = 2 * time.Second
	registrationTimeout    = 30 * time.Minute // A group that is not registered by then needs an operator.
)

// RebalanceAfterJoin starts a shard rebalance once this node's group is registered with Citus. It does nothing unless
// the operator requested the rebalance with 'matriarch join'.
func (adm *Admin) RebalanceAfterJoin(ctx context.Context) error {
	file := adm.Env.Dir.RebalanceFile()
	st, err := os.Stat(file)
	if err != nil || adm.Citus == nil {
		return nil //nolint:nilerr // Without the file, no rebalance was requested.
	}
	for poll.Sleep(ctx, rebalanceRetryInterval) {
		job, err := adm.requestRebalance(ctx)
		switch {
		case err == nil:
			adm.Env.Log.Info("started a rebalance to move shards to the new group", "group",
				adm.Env.Config.Node.Group, "jobs", job)
		case time.Since(st.ModTime()) > registrationTimeout:
			adm.Env.Log.Error(
				"could not start the rebalance that was requested when this node joined: start it with 'matriarch "+
					"citus rebalance'",
				"error", err)
		default:
			adm.Env.Log.Debug("could not start the rebalance for the new group yet, retrying", "error", err)
			continue
		}
		err = osuser.WithOwnRights(func() error { return os.Remove(file) })
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			adm.Env.Log.Warn("could not remove the rebalance request file", "file", file, "error", err)
		}
		break
	}
	return nil
}

// requestRebalance asks the Raft leader to start a shard rebalance, and returns the IDs of the Citus jobs. It returns
// an error until this group's primary has synced metadata and takes shards in every database, and until a standby site
// has every group.
func (adm *Admin) requestRebalance(ctx context.Context) (jobs []int64, err error) {
	s := adm.Env.State()
	ws, err := plan.WantAll(s)
	if err != nil {
		return nil, err
	}
	if groups := decide.ListUnprotectedGroups(s); len(groups) > 0 {
		return nil, errors.New(view.DescribeUnprotectedGroup(s, groups[0]))
	}
	g := adm.Env.Group()
	isReady := func(r citus.NodeRow) bool {
		return r.Group == g && r.Role == plan.RolePrimary && r.Synced && r.TakesShards
	}
	for _, d := range adm.Citus.Admin.Status(ctx, ws) {
		if !slices.ContainsFunc(d.Nodes, func(n citus.NodeStatus) bool {
			return n.Group == 0 && slices.ContainsFunc(n.Rows, isReady)
		}) {
			return nil, fmt.Errorf("group %d takes no shards in database %s yet", g, d.Database)
		}
	}
	leader, ok := s.Nodes[adm.Env.Consensus.Status().Leader]
	if !ok {
		return nil, errors.New("there is currently no Raft leader")
	}
	out, err := citusops.StartRebalance.Send(ctx, adm.Env.Router, leader, citusops.Request{})
	for _, a := range out {
		jobs = append(jobs, a.Job)
		if a.Error != "" {
			err = errors.Join(err, fmt.Errorf("database %s: %s", a.Database, a.Error))
		}
	}
	return jobs, err
}
