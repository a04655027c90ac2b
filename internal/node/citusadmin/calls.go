package citusadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/certificates"
	"matriarch/internal/limit"
	"matriarch/internal/node/env"
	"matriarch/internal/pgsql"
	"matriarch/internal/view/wording"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
	"matriarch/transport/rpc"
)

// Admin reads and changes the Citus metadata for operators.
type Admin struct {
	Env    *env.Env
	Citus  *citus.Pool // nil without Citus
	Keeper *certificates.Keeper

	reads limit.Coalescer[admin.CitusAnswer]
}

// NewPool returns a pool of superuser sessions with the servers of the cluster.
func NewPool(e *env.Env, pg *pgmanager.Instance) *citus.Pool {
	return citus.NewPool(metadata.Config{
		User: pg.Host.Superuser, Password: pg.Sessions.SuperuserPassword,
		TLS: *pg.Host.TLSFilePaths(), Files: pg.Host.Account.Do,
		Security: func() pgconf.Security {
			if !pg.Host.TLS {
				return pgconf.Passwords
			}
			return pgconf.Security(e.LinkSecurity())
		},
	})
}

// HandleCalls registers the handlers of the operators' Citus RPCs, such as status, rebalance and drain.
func (adm *Admin) HandleCalls() {
	admin.CitusCheckPooler.Handle(adm.Env.Router, adm.checkPoolerWithCA)
	for _, call := range []*admin.CitusCall{
		admin.CitusStatus, admin.CitusProgress, admin.CitusPlan,
		admin.CitusRebalance, admin.CitusStop, admin.CitusDrain, admin.CitusUndrain, admin.CitusRemove,
	} {
		call.Handle(adm.Env.Router, func(ctx context.Context, r admin.CitusRequest) ([]admin.CitusAnswer, error) {
			return adm.handleCall(ctx, call, r)
		})
	}
}

// handleCall executes one of the operators' Citus RPCs. Any node may read the Citus metadata, but only the Raft leader
// changes it.
func (adm *Admin) handleCall(
	ctx context.Context, call *admin.CitusCall, r admin.CitusRequest,
) ([]admin.CitusAnswer, error) {
	state := adm.Env.State()
	if adm.Citus == nil || !state.Cluster.Settings.Citus {
		return nil, errors.New("this cluster does not use Citus: see the settings citus and citus.enabled in " +
			"'matriarch config show'")
	}
	ws, err := selectDatabases(state, r.Database)
	if err != nil {
		return nil, err
	}
	switch call {
	case admin.CitusStatus:
		return adm.readShared(ctx, ws, call.Name, adm.readStatus)
	case admin.CitusProgress:
		return adm.readShared(ctx, ws, call.Name, adm.readProgress)
	case admin.CitusPlan:
		if r.DryRunOf != "" {
			return nil, adm.dryRun(ctx, ws, r)
		}
		return inEachDatabase(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
			a.Moves, err = adm.Citus.Admin.Plan(ctx, w, r.Options)
			return err
		}), nil
	}

	l := adm.Env.Leading.Load()
	if l == nil {
		return nil, env.ErrNotLeader
	}
	if _, ok := state.Groups[r.Group]; !ok {
		return nil, fmt.Errorf("there is no group %d", r.Group)
	}
	if call == admin.CitusRemove {
		return nil, explainLeaderChange(adm.removeGroup(ctx, l, r.Group, r.DropCopies))
	}
	return inEachDatabase(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
		switch call {
		case admin.CitusRebalance:
			a.Job, err = adm.Citus.Admin.Rebalance(ctx, l.Term(), w, r.Options)
		case admin.CitusStop:
			a.Job, err = adm.Citus.Admin.StopRebalance(ctx, l.Term(), w)
		case admin.CitusDrain:
			a.Job, err = adm.Citus.Admin.Drain(ctx, l.Term(), w, r.Group, r.Options)
		case admin.CitusUndrain:
			err = adm.Citus.Admin.Undrain(ctx, l.Term(), w, r.Group)
		}
		return err
	}), nil
}

// adminShutdown is the SQLSTATE of a terminated session.
const adminShutdown = "57P01"

// explainLeaderChange replaces PostgreSQL's error for a terminated session with a message that the Raft leader has
// changed. A new leader terminates the sessions of earlier leaders. Other errors are returned unchanged.
func explainLeaderChange(err error) error {
	if pgsql.State(err) == adminShutdown {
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
			database, strings.Join(s.Cluster.Settings.Databases, ", "))
	}
	return ws[i : i+1], nil
}

// inEachDatabase calls the function do for each database in ws, and collects the answers. A failure in one database
// does not prevent the calls for the other databases.
func inEachDatabase(ws []plan.Wanted, do func(plan.Wanted, *admin.CitusAnswer) error) []admin.CitusAnswer {
	var out []admin.CitusAnswer
	for _, w := range ws {
		a := admin.CitusAnswer{Database: w.Database}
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
	if err == nil {
		err = adm.setRetired(ctx, g, true)
	}
	if err != nil {
		return err
	}
	if ws, err = plan.WantAll(adm.Env.State()); err == nil {
		err = adm.Citus.Admin.RemoveGroup(ctx, l.Term(), ws, g)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, citus.ErrHasShards): // The group has received shards meanwhile.
		return errors.Join(err, adm.setRetired(ctx, g, false))
	}
	return fmt.Errorf("%w; the group is marked for removal, and Matriarch keeps trying to remove it from "+
		"pg_dist_node: see 'matriarch citus status'",
		err)
}

func (adm *Admin) checkRemoval(ctx context.Context, ws []plan.Wanted, g fsm.GroupID, dropCopies bool) error {
	err := adm.Citus.Admin.CheckRemovable(ctx, ws, g)
	if err == nil && !dropCopies {
		err = adm.Citus.Admin.CheckNoReplicas(ctx, ws, g)
	}
	return err
}

// dryRun checks whether the requested removal or drain of a Citus worker group would be allowed. It changes nothing.
func (adm *Admin) dryRun(ctx context.Context, ws []plan.Wanted, r admin.CitusRequest) error {
	if _, ok := adm.Env.State().Groups[r.Group]; !ok {
		return fmt.Errorf("there is no group %d", r.Group)
	}
	if r.DryRunOf == admin.CitusRemove.Name {
		return adm.checkRemoval(ctx, ws, r.Group, r.DropCopies)
	}
	return adm.Citus.Admin.CheckRegistered(ctx, ws, r.Group)
}

func (adm *Admin) setRetired(ctx context.Context, g fsm.GroupID, retired bool) error {
	res, err := adm.Env.Consensus.Submit(ctx, fsm.GroupSet{Group: g, Retired: &retired})
	if err == nil && !res.OK {
		err = errors.New(wording.Refusal(res))
	}
	return err
}
