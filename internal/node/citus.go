package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
	"matriarch/transport"
)

// openCitus makes the pool of sessions that the metadata is kept with; none without Citus.
func (n *node) openCitus(pg pgmanager.Config) {
	if pg.Citus {
		n.citus = n.newPool(pg)
	}
}

func (n *node) newPool(pg pgmanager.Config) *citus.Pool {
	return citus.NewPool(metadata.Config{User: pg.Superuser, Secret: n.pg.Password, TLS: n.pg.TLSPaths(), Files: n.pg.Account().Do, Access: func() pgconf.Security {
		if !pg.TLS {
			return pgconf.Passwords
		}
		return pgconf.Security(n.linkSecurity())
	}})
}

// Citus implements admin.Source.
func (s source) Citus(ctx context.Context, r admin.CitusRequest) ([]admin.CitusAnswer, error) {
	n := s.n
	state := n.consensus.State()
	if n.citus == nil || !state.Cluster.Settings.Citus {
		return nil, errors.New("this cluster has no Citus: see citus and citus.enabled in 'matriarch config show'")
	}
	ws, err := chosen(state, r.Database)
	if err != nil {
		return nil, err
	}
	if !r.Do.Writes() {
		return n.citusLook(ctx, ws, r)
	}
	l := n.leading.Load()
	if l == nil {
		return nil, &transport.Error{Code: transport.CodeNotLeader, Message: "this node is not the Raft leader"}
	}
	if _, ok := state.Groups[r.Group]; !ok {
		return nil, fmt.Errorf("there is no group %d", r.Group)
	}
	out, err := n.citusWork(ctx, l, ws, r)
	return out, superseded(err)
}

const adminShutdown = "57P01"

// superseded says in other words that the leader of a newer term has ended this one's session.
func superseded(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == adminShutdown {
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

func (n *node) citusLook(ctx context.Context, ws []plan.Wanted, r admin.CitusRequest) ([]admin.CitusAnswer, error) {
	if r.Do != admin.CitusPlan {
		return n.readCitus(ctx, ws, r.Do)
	}
	return inEach(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
		a.Moves, err = n.citus.Admin.Plan(ctx, w, r.Options)
		return err
	}), nil
}

func (n *node) citusWork(ctx context.Context, l *consensus.Leadership, ws []plan.Wanted, r admin.CitusRequest) ([]admin.CitusAnswer, error) {
	switch r.Do {
	case admin.CitusRebalance:
		return inEach(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
			a.Job, err = n.citus.Admin.Rebalance(ctx, leadership{*l}.Term(), w, r.Options)
			return err
		}), nil
	case admin.CitusStop:
		return inEach(ws, func(w plan.Wanted, _ *admin.CitusAnswer) error {
			return n.citus.Admin.StopRebalance(ctx, leadership{*l}.Term(), w)
		}), nil
	case admin.CitusDrain:
		return inEach(ws, func(w plan.Wanted, a *admin.CitusAnswer) (err error) {
			a.Job, err = n.citus.Admin.Drain(ctx, leadership{*l}.Term(), w, r.Group, r.Options)
			return err
		}), nil
	case admin.CitusUndrain:
		return inEach(ws, func(w plan.Wanted, _ *admin.CitusAnswer) error {
			return n.citus.Admin.Undrain(ctx, leadership{*l}.Term(), w, r.Group)
		}), nil
	case admin.CitusRemove:
		return nil, n.retire(ctx, l, r.Group, r.DropCopies)
	}
	return nil, &transport.Error{Code: transport.CodeBadRequest, Message: fmt.Sprintf("%q is not known here", r.Do), Hint: "use the same version of matriarch everywhere"}
}

// retire takes a group out of the metadata of every database: first out of what is wanted, or the next round would register it
// again while its rows go.
func (n *node) retire(ctx context.Context, l *consensus.Leadership, g fsm.GroupID, dropCopies bool) error {
	ws, err := plan.WantAll(n.consensus.State())
	if err == nil {
		err = n.citus.Admin.Removable(ctx, ws, g)
	}
	if err == nil && !dropCopies {
		err = n.citus.Admin.CheckNoReplicas(ctx, ws, g)
	}
	if err == nil {
		err = n.setRetired(ctx, g, true)
	}
	if err != nil {
		return err
	}
	if ws, err = plan.WantAll(n.consensus.State()); err == nil {
		err = n.citus.Admin.RemoveGroup(ctx, leadership{*l}.Term(), ws, g)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, citus.ErrHasShards): // it got shards meanwhile
		return errors.Join(err, n.setRetired(ctx, g, false))
	}
	return fmt.Errorf("%w: the group is retired, and its rows go as soon as that is over: see 'matriarch citus status'", err)
}

func (n *node) setRetired(ctx context.Context, g fsm.GroupID, retired bool) error {
	res, err := n.consensus.Submit(ctx, fsm.GroupSet{Group: g, Retired: &retired})
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return err
}
