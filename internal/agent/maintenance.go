package agent

import (
	"context"
	"errors"
	"fmt"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// errMaintained is the answer to whoever wants this node's PostgreSQL stopped or cloned.
var errMaintained = errors.New("its group is under maintenance: do it by hand, or end the maintenance first")

func (a *Agent) maintained() bool {
	s := a.cfg.Control.State()
	return a.sentinel.get().Free || s.Groups[s.Nodes[a.cfg.Self].Group].Maintenance != nil
}

// atMaintenance maps the actions of maintenance to what is done; nil: it is none of them.
func (a *Agent) atMaintenance(r Topology, action decide.Action) (name string, run func(context.Context) error) {
	const begin, end = "beginning the maintenance", "ending the maintenance"
	switch x := action.(type) {
	case decide.LetGo:
		return begin, func(ctx context.Context) error { return a.letGo(ctx, r, x.Maintenance) }
	case decide.TakeBack:
		return end, func(ctx context.Context) error { return a.takeBack(ctx, r, x.Maintenance) }
	case decide.Guard:
		return end, a.guard
	case decide.Watch:
		return "watching", func(ctx context.Context) error { return a.watch(ctx, x) }
	case decide.ReplaceSentinel:
		return "starting another sentinel", a.replaceSentinel
	}
	return "", nil
}

// letGo leaves PostgreSQL alone. The newest state must say so: an older one may tell of a maintenance that is over.
func (a *Agent) letGo(ctx context.Context, r Topology, number uint64) error {
	g, err := a.underMaintenance(ctx, r, number)
	if err != nil {
		return err
	}
	if st := a.sentinel.get(); st.Primary && (g.Lease.Holder != r.Self || g.Lease.Epoch != st.Epoch) {
		return errNotYet
	}
	if err := a.cfg.Postgres.SetFree(number); err != nil {
		return fmt.Errorf("record the maintenance: %w", err)
	}
	if local, err := a.cfg.Postgres.Local(); err == nil && g.Lease.Holder != r.Self && a.sentinel.get().Postmaster == 0 && !local.Unmanaged && local.HasData && local.Unfinished == "" {
		// A former primary that a person starts must not come up as one.
		if err := a.cfg.Postgres.PrepareStart(ctx, r, decide.Conf{Phase: decide.Closed, Alone: true}); err != nil {
			return fmt.Errorf("prepare a start by hand: %w", err)
		}
	}
	if err := a.cfg.Sentinel.SuspendFencing(ctx); err != nil {
		return fmt.Errorf("leave PostgreSQL alone: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}

// underMaintenance reads the newest state and checks that it has this very maintenance.
func (a *Agent) underMaintenance(ctx context.Context, r Topology, number uint64) (fsm.Group, error) {
	s, err := a.cfg.Control.Read(ctx)
	if err != nil {
		return fsm.Group{}, fmt.Errorf("read the newest state first: %w", err)
	}
	g := s.Groups[r.Group.ID]
	if m := g.Maintenance; m == nil || m.Number != number {
		return g, errNotYet
	}
	return g, nil
}

// takeBack ends the maintenance on the holder of the lease. A state read after the clocks were that still has the maintenance is as good as an answered
// keepalive: the lease can end a full ttl after the maintenance at the earliest. So the server has its deadline before anybody may propose that end.
func (a *Agent) takeBack(ctx context.Context, r Topology, number uint64) error {
	asked := a.cfg.Clock()
	g, err := a.underMaintenance(ctx, r, number)
	if err != nil {
		return err
	}
	l := g.Lease
	if l.Holder != r.Self {
		return errNotYet
	}
	l.Instance = a.cfg.Sentinel.Instance()
	until, _ := a.lease.renew(asked, l.Instance, lease.KeepaliveAnswer{Held: true, Lease: l, Index: r.Group.Maintenance.Number})
	if err := a.cfg.Sentinel.ResumeFencing(ctx, l.Epoch, until); err != nil {
		return fmt.Errorf("give PostgreSQL its deadline back: %w", err)
	}
	if err := a.submit(ctx, fsm.MaintenanceOver{Group: g.ID, Number: number, Instance: l.Instance}); err != nil {
		return err
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return a.cfg.Postgres.SetFree(0)
}

// guard ends the maintenance on a node without the lease.
func (a *Agent) guard(ctx context.Context) error {
	if err := a.cfg.Sentinel.ResumeFencing(ctx, fsm.Epoch{}, lease.Stamp{}); err != nil {
		return fmt.Errorf("manage PostgreSQL again: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return a.cfg.Postgres.SetFree(0)
}

// watch shows a server that a person started to the sentinel, which leaves it alone.
func (a *Agent) watch(ctx context.Context, x decide.Watch) error {
	if err := a.cfg.Sentinel.Adopt(ctx, x.Epoch); err != nil {
		return fmt.Errorf("watch the PostgreSQL that was started by hand: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}

func (a *Agent) replaceSentinel(ctx context.Context) error {
	if err := a.cfg.Sentinel.Replace(ctx); err != nil {
		return fmt.Errorf("start another sentinel: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}
