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
	"matriarch/internal/limit"
	"matriarch/internal/node/env"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/transport"
)

// Admin reads and changes the Citus metadata for operators.
type Admin struct {
	*env.Env
	Citus *citus.Pool // nil without Citus

	citusReads limit.Coalescer[admin.CitusAnswer]
}

// NewPool returns a pool of superuser sessions with the servers of the cluster.
func NewPool(n *env.Env, server *pgmanager.Instance, pg host.Config) *citus.Pool {
	return citus.NewPool(metadata.Config{User: pg.Superuser, Secret: server.Sessions.SuperuserPassword, TLS: server.Host.TLSPaths(), Files: server.Host.Account.Do, Access: func() pgconf.Security {
		if !pg.TLS {
			return pgconf.Passwords
		}
		return pgconf.Security(n.LinkSecurity())
	}})
}

// HandleCalls registers the handlers of all calls of type admin.CitusCall.
func (n *Admin) HandleCalls() {
	type request = admin.CitusRequest
	handle := func(call *admin.CitusCall, f func(context.Context, []plan.Wanted, request) ([]admin.CitusAnswer, error)) {
		call.Handle(n.Router, func(ctx context.Context, r request) ([]admin.CitusAnswer, error) {
			state := n.State()
			if n.Citus == nil || !state.Cluster.Settings.Citus {
				return nil, errors.New("this cluster has no Citus: see citus and citus.enabled in 'matriarch config show'")
			}
			ws, err := chosen(state, r.Database)
			if err != nil {
				return nil, err
			}
			return f(ctx, ws, r)
		})
	}
	// change registers a call that the Raft leader carries out in each database. f returns the job that it started.
	change := func(call *admin.CitusCall, f func(context.Context, uint64, plan.Wanted, request) (int64, error)) {
		handle(call, func(ctx context.Context, ws []plan.Wanted, r request) ([]admin.CitusAnswer, error) {
			l, err := n.checkMayChange(r.Group)
			if err != nil {
				return nil, err
			}
			return inEach(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
				a.Job, err = f(ctx, l.Term(), w, r)
				return err
			}), nil
		})
	}
	handle(admin.CitusStatus, func(ctx context.Context, ws []plan.Wanted, _ request) ([]admin.CitusAnswer, error) {
		return n.readCitus(ctx, ws, "status", n.readCitusStatus)
	})
	handle(admin.CitusProgress, func(ctx context.Context, ws []plan.Wanted, _ request) ([]admin.CitusAnswer, error) {
		return n.readCitus(ctx, ws, "progress", n.readCitusProgress)
	})
	handle(admin.CitusPlan, func(ctx context.Context, ws []plan.Wanted, r request) ([]admin.CitusAnswer, error) {
		return inEach(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
			a.Moves, err = n.Citus.Admin.Plan(ctx, w, r.Options)
			return err
		}), nil
	})
	handle(admin.CitusRemove, func(ctx context.Context, _ []plan.Wanted, r request) ([]admin.CitusAnswer, error) {
		l, err := n.checkMayChange(r.Group)
		if err != nil {
			return nil, err
		}
		return nil, superseded(n.retire(ctx, l, r.Group, r.DropCopies))
	})
	change(admin.CitusRebalance, func(ctx context.Context, term uint64, w plan.Wanted, r request) (int64, error) {
		return n.Citus.Admin.Rebalance(ctx, term, w, r.Options)
	})
	change(admin.CitusStop, func(ctx context.Context, term uint64, w plan.Wanted, _ request) (int64, error) {
		return 0, n.Citus.Admin.StopRebalance(ctx, term, w)
	})
	change(admin.CitusDrain, func(ctx context.Context, term uint64, w plan.Wanted, r request) (int64, error) {
		return n.Citus.Admin.Drain(ctx, term, w, r.Group, r.Options)
	})
	change(admin.CitusUndrain, func(ctx context.Context, term uint64, w plan.Wanted, r request) (int64, error) {
		return 0, n.Citus.Admin.Undrain(ctx, term, w, r.Group)
	})
}

// checkMayChange returns this node's leadership, or an error if it does not lead or the group does not exist.
func (n *Admin) checkMayChange(g fsm.GroupID) (*env.Leadership, error) {
	l := n.Leading.Load()
	if l == nil {
		return nil, env.ErrNotLeader
	}
	if _, ok := n.State().Groups[g]; !ok {
		return nil, fmt.Errorf("there is no group %d", g)
	}
	return l, nil
}

const adminShutdown = "57P01"

// superseded says in other words that the leader of a newer term has ended this one's session.
func superseded(err error) error {
	if pgsql.State(err) == adminShutdown {
		return &transport.Error{Code: transport.CodeRefused, Message: "the Raft leader changed meanwhile, and the new one ended what this one had begun", Hint: "look with 'matriarch citus status', then repeat it"}
	}
	return err
}

// chosen is what is wanted of one database, or of all.
func chosen(s *fsm.State, database string) ([]plan.Wanted, error) {
	ws, err := plan.WantAll(s)
	if err != nil || database == "" {
		return ws, err
	}
	i := slices.IndexFunc(ws, func(w plan.Wanted) bool { return w.Database == database })
	if i < 0 {
		return nil, fmt.Errorf("there is no database %q: there are %s", database, strings.Join(s.Cluster.Settings.Databases, ", "))
	}
	return ws[i : i+1], nil
}

// inEach collects answers; what fails in one database holds up no other.
func inEach(ws []plan.Wanted, do func(plan.Wanted, *admin.CitusAnswer) error) []admin.CitusAnswer {
	var out []admin.CitusAnswer
	for _, w := range ws {
		a := admin.CitusAnswer{Database: w.Database}
		if err := do(w, &a); err != nil {
			a.Error = superseded(err).Error()
		}
		out = append(out, a)
	}
	return out
}

// retire takes a group out of the metadata of every database: first out of what is wanted, or the next round would register it
// again while its rows go.
func (n *Admin) retire(ctx context.Context, l *env.Leadership, g fsm.GroupID, dropCopies bool) error {
	ws, err := plan.WantAll(n.State())
	if err == nil {
		err = n.Citus.Admin.Removable(ctx, ws, g)
	}
	if err == nil && !dropCopies {
		err = n.Citus.Admin.CheckNoReplicas(ctx, ws, g)
	}
	if err == nil {
		err = n.setRetired(ctx, g, true)
	}
	if err != nil {
		return err
	}
	if ws, err = plan.WantAll(n.State()); err == nil {
		err = n.Citus.Admin.RemoveGroup(ctx, l.Term(), ws, g)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, citus.ErrHasShards): // it got shards meanwhile
		return errors.Join(err, n.setRetired(ctx, g, false))
	}
	return fmt.Errorf("%w: the group is retired, and its rows go as soon as that is over: see 'matriarch citus status'", err)
}

func (n *Admin) setRetired(ctx context.Context, g fsm.GroupID, retired bool) error {
	res, err := n.Consensus.Submit(ctx, fsm.GroupSet{Group: g, Retired: &retired})
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return err
}
