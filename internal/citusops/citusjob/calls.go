package citusjob

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/local/env"
	"matriarch/internal/ops"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

// Admin reads and changes the Citus metadata for operators.
type Admin struct {
	Env    *env.Env
	Citus  *citus.Pool // nil without Citus
	Keeper *certificates.Keeper

	reads limit.Coalescer[citusops.Answer]
}

// NewPool returns a pool of superuser sessions with the servers of the cluster.
func NewPool(e *env.Env, pg *pgmanager.Instance) *citus.Pool {
	return citus.NewPool(metadata.Config{
		User: pgformat.ManagerRole, Superuser: pg.Host.Superuser, Password: pg.Sessions.SuperuserPassword,
		TLS: *pg.Host.TLSFilePaths(), Files: pg.Host.Account.Do,
		Security: func() pgformat.Security {
			if !pg.Host.TLS {
				return pgformat.Passwords
			}
			return pgformat.Security(e.LinkSecurity())
		},
	})
}

// HandleCalls registers the handlers of the operators' Citus RPCs, such as status, rebalance and drain.
func (adm *Admin) HandleCalls() {
	certificates.CheckPooler.Handle(adm.Env.Router, adm.checkPoolerWithCA)
	for _, call := range []*citusops.Call{
		citusops.ReadStatus, citusops.ReadProgress, citusops.PlanMoves,
		citusops.StartRebalance, citusops.StopMoves, citusops.DrainGroup, citusops.UndrainGroup, citusops.RemoveGroup,
		citusops.StorePassword,
	} {
		call.Handle(adm.Env.Router, func(ctx context.Context, r citusops.Request) ([]citusops.Answer, error) {
			if call.Timeout != rpc.NoTimeout {
				return adm.handleCall(ctx, call, r)
			}
			return whileCoordinatorStays(ctx, adm.Env.State, func(ctx context.Context) ([]citusops.Answer, error) {
				return adm.handleCall(ctx, call, r)
			})
		})
	}
}

// whileCoordinatorStays runs a request that has no time limit, and cancels it if the coordinator's primary changes. A
// frozen server would never end the request.
func whileCoordinatorStays(
	ctx context.Context, readState func() *fsm.State, handle func(context.Context) ([]citusops.Answer, error),
) ([]citusops.Answer, error) {
	holder := readState().Groups[0].Lease.Holder
	ctx, cancel := poll.While(ctx, func() bool { return readState().Groups[0].Lease.Holder == holder })
	defer cancel()
	answers, err := handle(ctx)
	if !errors.Is(context.Cause(ctx), poll.ErrObsolete) {
		return answers, err
	}
	const reason = "the planning was interrupted because the coordinator's primary changed: run the command again"
	for i, a := range answers {
		if a.Error != "" {
			answers[i].Error = reason + "; " + a.Error
		}
	}
	return answers, metadata.Wrap(err, reason)
}

// handleCall executes one of the operators' Citus RPCs. Any node may read the Citus metadata, but only the Raft leader
// changes it.
func (adm *Admin) handleCall(
	ctx context.Context, call *citusops.Call, r citusops.Request,
) ([]citusops.Answer, error) {
	state := adm.Env.State()
	if adm.Citus == nil || !state.Cluster.Settings.Citus {
		return nil, message.Errorf("this cluster does not use Citus:" +
			"\nHINT: see the settings citus and citus.enabled in 'matriarch config show'")
	}
	ws, err := selectDatabases(state, r.Database)
	if err != nil {
		return nil, err
	}
	switch call {
	case citusops.ReadStatus:
		return adm.readShared(ctx, ws, call.Name, adm.readStatus)
	case citusops.ReadProgress:
		return adm.readShared(ctx, ws, call.Name, adm.readProgress)
	case citusops.PlanMoves:
		if r.DryRunOf != "" {
			break
		}
		if err := adm.checkMayMoveShards(); err != nil {
			return nil, err
		}
		return inEachDatabase(ws, func(w plan.Wanted, a *citusops.Answer) (err error) {
			a.Moves, err = adm.Citus.Admin.Plan(ctx, w, r.Options)
			return err
		}), nil
	}

	l := adm.Env.Leading.Load()
	if l == nil || !l.Pin() {
		return nil, env.ErrNotLeader
	}
	defer l.Unpin()
	for _, id := range r.ListGroups() {
		if _, ok := state.Groups[id]; !ok {
			return nil, fmt.Errorf("there is no group %d", id)
		}
	}
	switch {
	case call == citusops.PlanMoves && len(r.LostGroups) > 0:
		_, answers, err := adm.findLoss(ctx, l, r.LostGroups)
		return answers, err
	case call == citusops.PlanMoves:
		return nil, adm.checkRequest(ctx, ws, r.DryRunOf, r)
	case call == citusops.RemoveGroup && len(r.LostGroups) > 0:
		return adm.removeLostGroups(ctx, l, r.LostGroups)
	case call == citusops.RemoveGroup:
		return nil, explainLeaderChange(adm.removeGroup(ctx, l, r.Group, r.DropCopies))
	}
	if err := adm.checkRequest(ctx, ws, call.Name, r); err != nil {
		return nil, explainLeaderChange(err)
	}
	return inEachDatabase(ws, func(w plan.Wanted, a *citusops.Answer) (err error) {
		switch call {
		case citusops.StartRebalance:
			a.Job, err = adm.Citus.Admin.Rebalance(ctx, l.Term(), w, r.Options)
		case citusops.StopMoves:
			a.Job, err = adm.Citus.Admin.StopRebalance(ctx, l.Term(), w)
		case citusops.DrainGroup:
			a.Job, err = adm.Citus.Admin.Drain(ctx, l.Term(), w, r.ListGroups(), r.Options)
		case citusops.UndrainGroup:
			err = adm.Citus.Admin.Undrain(ctx, l.Term(), w, r.ListGroups())
		case citusops.StorePassword:
			err = adm.Citus.Admin.SetPassword(ctx, w, r.Role, r.Password)
		}
		return err
	}), nil
}

// adminShutdown is the SQLSTATE of a terminated session.
const adminShutdown = "57P01"

// explainLeaderChange replaces PostgreSQL's error for a terminated session with a message that the Raft leader has
// changed. A new leader terminates the sessions of earlier leaders. Other errors are returned unchanged.
func explainLeaderChange(err error) error {
	if pgxutil.State(err) == adminShutdown {
		return rpc.RefuseWithHint("the command was interrupted because the Raft leader changed",
			"check 'matriarch citus status', then run the command again")
	}
	return err
}

// selectDatabases returns the Citus metadata that the named database should have according to the cluster state. If the
// name is empty, it returns that metadata for every database.
func selectDatabases(s *fsm.State, database string) ([]plan.Wanted, error) {
	ws, err := plan.WantAll(s)
	if err != nil || database == "" {
		return ws, err
	}
	i := slices.IndexFunc(ws, func(w plan.Wanted) bool { return w.Database == database })
	if i < 0 {
		return nil, fmt.Errorf("database %q is not managed by Matriarch (managed databases: %s)",
			database, message.List(s.Cluster.Settings.Databases))
	}
	return ws[i : i+1], nil
}

// inEachDatabase calls the function do for each database in ws, and collects the answers. A failure in one database
// does not prevent the calls for the other databases.
func inEachDatabase(ws []plan.Wanted, do func(plan.Wanted, *citusops.Answer) error) []citusops.Answer {
	var out []citusops.Answer
	for _, w := range ws {
		a := citusops.Answer{Database: w.Database}
		if err := do(w, &a); err != nil {
			a.Error = explainLeaderChange(err).Error()
		}
		out = append(out, a)
	}
	return out
}

// removeGroup removes a group from the Citus metadata of every database. It first marks the group as retired in the
// replicated state. Otherwise the leader would add the group's pg_dist_node rows again while they are being deleted.
func (adm *Admin) removeGroup(ctx context.Context, l *env.Leadership, g fsm.GroupID, dropCopies bool) error {
	ws, err := plan.WantAll(adm.Env.State())
	if err == nil {
		err = adm.checkRemoval(ctx, ws, g, dropCopies)
	}
	wasRetired := adm.Env.State().Groups[g].Retired
	if err == nil && !wasRetired {
		err = adm.setRetired(ctx, g, true)
	}
	if err != nil {
		return err
	}
	ws, err = plan.WantAll(adm.Env.State())
	if err == nil {
		err = adm.Citus.Admin.RemoveGroup(ctx, l.Term(), ws, g)
	}
	switch {
	case err == nil && wasRetired:
		return nil
	case err == nil: // The repetition records when the rows were gone, which is the earliest target of a restore.
		return adm.setRetired(ctx, g, true)
	case errors.Is(err, citus.ErrHasShards): // The group has received shards meanwhile.
		return errors.Join(err, adm.setRetired(ctx, g, false))
	}
	return message.Errorf("%w;"+
		"\nDETAIL: the group is marked for removal, and Matriarch keeps trying to remove it from pg_dist_node:"+
		"\nHINT: see 'matriarch citus status'", err)
}

func (adm *Admin) checkRemoval(ctx context.Context, ws []plan.Wanted, g fsm.GroupID, dropCopies bool) error {
	if adm.Env.State().Groups[g].Lost {
		return message.Errorf("the data of group %d was abandoned:"+
			"\nHINT: run 'matriarch citus remove-group %[1]d --accept-data-loss'", g)
	}
	err := adm.Citus.Admin.CheckRemovable(ctx, ws, g)
	if err == nil { // The remedy for shards, a drain, reports these objections itself.
		err = adm.Citus.Admin.CheckReadyForRemoval(ctx, ws, g)
	}
	if !dropCopies && g != 0 {
		err = errors.Join(err, adm.Citus.Admin.CheckNoReplicas(ctx, ws, g))
	}
	return err
}

// checkRequest returns the objections of all databases to the RPC with the given name. It changes nothing.
func (adm *Admin) checkRequest(ctx context.Context, ws []plan.Wanted, name string, r citusops.Request) error {
	switch name {
	case citusops.RemoveGroup.Name:
		return adm.checkRemoval(ctx, ws, r.Group, r.DropCopies)
	case citusops.DrainGroup.Name:
		return errlist.Join(adm.checkMayMoveShards(), adm.Citus.Admin.CheckDrain(ctx, ws, r.ListGroups(), r.Options))
	case citusops.UndrainGroup.Name:
		return adm.Citus.Admin.CheckUndrain(ctx, ws, r.ListGroups())
	case citusops.StartRebalance.Name:
		return errlist.Join(adm.checkMayMoveShards(), adm.Citus.Admin.CheckRebalance(ctx, ws, r.Options))
	}
	return nil
}

func (adm *Admin) checkMayMoveShards() error {
	return ops.JoinRefusals(adm.Env.State().CheckStart(fsm.ActivityShardMove, fsm.NoGroup))
}

func (adm *Admin) setRetired(ctx context.Context, g fsm.GroupID, retired bool) error {
	return adm.submit(ctx, fsm.GroupSet{Group: g, Retired: &retired})
}
