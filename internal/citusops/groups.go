package citusops

import (
	"context"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// RemoveOptions are the options of PlanRemoveGroup.
type RemoveOptions struct {
	Group      fsm.GroupID
	DropCopies bool // DropCopies discards the group's placements of shards that other groups have too.
}

// RemovePlan is the removal of a worker group from the Citus metadata.
type RemovePlan struct {
	UnreadSlots []ops.UnreadSlot

	r *ops.Runner
	o RemoveOptions
}

// PlanRemoveGroup prepares to remove a drained group from the metadata of every database.
func PlanRemoveGroup(ctx context.Context, r *ops.Runner, s *fsm.State, o RemoveOptions) RemovePlan {
	return RemovePlan{r.FetchUnreadSlots(ctx, s, o.Group), r, o}
}

// Run removes the worker group from the Citus metadata. The Raft leader refuses while the group has the only placement
// of a shard.
func (p RemovePlan) Run(ctx context.Context) error {
	request := Request{Group: p.o.Group, DropCopies: p.o.DropCopies}
	_, err := callLeader(ctx, p.r, RemoveGroup, request)
	return err
}

// Check returns the error with which the Raft leader would refuse Run. It changes nothing.
func (p RemovePlan) Check(ctx context.Context) error {
	request := Request{Group: p.o.Group, DropCopies: p.o.DropCopies, DryRunOf: RemoveGroup.Name}
	_, err := callLeader(ctx, p.r, PlanMoves, request)
	return err
}

// LostGroupsPlan is a validated request to remove worker groups whose data is lost.
type LostGroupsPlan struct {
	Losses Answers // what each managed database loses
	// UnmanagedDatabases have Citus, but are not in the setting databases, so Losses omits them. The list is empty if
	// the coordinator could not be asked.
	UnmanagedDatabases []string

	r       *ops.Runner
	request Request
}

// PlanRemoveLostGroups asks the Raft leader what would be lost with the given groups, of which there must be at least
// one. The leader refuses while a member of these groups responds and has data.
func PlanRemoveLostGroups(ctx context.Context, r *ops.Runner, groups []fsm.GroupID) (LostGroupsPlan, error) {
	request := Request{Group: groups[0], LostGroups: groups}
	dryRun := request
	dryRun.DryRunOf = RemoveGroup.Name
	losses, err := callLeader(ctx, r, PlanMoves, dryRun)
	if err != nil {
		return LostGroupsPlan{}, err
	}
	return LostGroupsPlan{losses, listUnmanagedDatabases(ctx, r), r, request}, nil
}

// listUnmanagedDatabases returns the coordinator's databases that have Citus but are not managed. It returns nil after
// an error, because one unreadable database must not prevent the repair of the others.
func listUnmanagedDatabases(ctx context.Context, r *ops.Runner) (names []string) {
	st, err := r.Client.Cluster(ctx)
	if err != nil {
		return nil
	}
	coordinator, _ := st.State.Primary(0)
	installation, err := ReadVersions.Send(ctx, r.Client, coordinator, rpc.None{})
	if err != nil {
		return nil
	}
	for _, e := range installation.Extensions {
		if e.Name == "citus" && !slices.Contains(st.State.Cluster.Settings.Databases, e.Database) {
			names = append(names, e.Database)
		}
	}
	return names
}

// Run removes the groups from the Citus metadata and recreates their shards empty. It returns what was lost.
func (p LostGroupsPlan) Run(ctx context.Context) (Answers, error) {
	return callLeader(ctx, p.r, RemoveGroup, p.request)
}

// ReturnOptions are the options of PlanReturnGroup.
type ReturnOptions struct {
	Group   fsm.GroupID
	Timeout time.Duration // Timeout bounds the wait for the group's registration.
}

// ReturnPlan is a validated request to register a retired worker group again. A group is retired once it has been
// removed from the Citus metadata.
type ReturnPlan struct {
	MissingSlots []string // warnings about permanent replication slots that the group is missing

	r *ops.Runner
	o ReturnOptions
}

// PlanReturnGroup prepares to add a worker group to the Citus metadata again. It returns an error unless the group
// exists and was removed from the metadata earlier.
func PlanReturnGroup(r *ops.Runner, st view.Status, o ReturnOptions) (ReturnPlan, error) {
	var refusal error
	switch g, ok := st.State.Groups[o.Group]; {
	case !ok:
		refusal = ops.Refusef("there is no group %d: %s;\nHINT: to create it, run 'matriarch join --group %[1]d'",
			o.Group, view.GroupNames(view.NewCluster(st)))
	case g.Lost:
		refusal = ops.Refusef("cannot add group %d again, because its data was abandoned:"+
			"\nHINT: remove its nodes with 'matriarch remove NODE', then join new nodes", g.ID)
	case !g.Retired:
		refusal = ops.Refusef("group %d was not removed, so there is no need to add it back: Matriarch "+
			"registers it automatically;\nHINT: see 'matriarch citus status'", g.ID)
	default:
		return ReturnPlan{view.MissingSlotWarnings(st.State, o.Group), r, o}, nil
	}
	return ReturnPlan{}, refusal
}

// Run marks the removed worker group as active again, and waits until the group is in the Citus metadata of every
// database.
func (p ReturnPlan) Run(ctx context.Context) error {
	r, id := p.r, p.o.Group
	if err := r.Submit(ctx, fsm.GroupSet{Group: id, Retired: new(false), By: r.By}); err != nil {
		return err
	}
	err := poll.Within(ctx, p.o.Timeout, func(ctx context.Context) (bool, error) {
		answers, err := ReadStatus.Send(ctx, r.Client, rpc.Nearest, Request{})
		return err == nil && isRegistered(answers, id), nil
	})
	if err != nil {
		return ops.Unfinishedf("group %d was added back, but is still not in pg_dist_node after %s:"+
			"\nHINT: see 'matriarch citus status'", id, fsm.FormatDuration(p.o.Timeout))
	}
	return nil
}

// isRegistered reports whether, in every database, the coordinator has an active pg_dist_node row for the primary of
// group g.
func isRegistered(answers []Answer, g fsm.GroupID) bool {
	isPrimary := func(r citus.NodeRow) bool { return r.Group == g && r.Role == plan.RolePrimary && r.Active }
	hasRow := func(n citus.NodeStatus) bool { return n.Group == 0 && slices.ContainsFunc(n.Rows, isPrimary) }
	for _, a := range answers {
		if !slices.ContainsFunc(a.Status.Nodes, hasRow) {
			return false
		}
	}
	return len(answers) > 0
}
