package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// promote makes PostgreSQL writable. The sentinel checks the deadline once more, by itself.
func (a *Agent) promote(ctx context.Context, r Topology, x decide.Promote) error {
	if err := a.cfg.Postgres.Configure(ctx, r, x.Conf); err != nil {
		return fmt.Errorf("configure before promotion: %w", err)
	}
	if err := a.cfg.Hooks.PrePromote(ctx, r, x.Epoch); err != nil {
		return a.giveBack(ctx, r, x.Epoch, err)
	}
	if err := a.cfg.Postgres.PreparePromotion(ctx, r); err != nil {
		return fmt.Errorf("prepare the promotion: %w", err)
	}
	leave, err := a.pledge.beginPromotion(a.cfg.Clock())
	if err != nil {
		return err
	}
	defer leave()
	a.lease.mu.Lock()
	e, until, ok := a.lease.holder.Until()
	a.lease.mu.Unlock()
	if !ok || e != x.Epoch {
		return errNotYet
	}
	if err := a.claim(x.Epoch, x.From); err != nil {
		return fmt.Errorf("record the promotion to come: %w", err)
	}
	if err := a.cfg.Sentinel.SetDeadline(ctx, e, until); err != nil {
		return fmt.Errorf("hand over the deadline: %w", err)
	}
	err = a.cfg.Sentinel.Promote(ctx, x.Epoch)
	if errors.Is(err, ErrIneligible) || errors.Is(err, ErrEpochRefused) {
		return a.giveBack(ctx, r, x.Epoch, err)
	}
	if err != nil {
		return fmt.Errorf("promote under epoch %s: %w", x.Epoch, err)
	}
	if err := a.record(ctx, r, x.Epoch, &x); err != nil {
		return err
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}

// configure applies a configuration. Following an epoch is written down before the first byte of it can arrive.
func (a *Agent) configure(ctx context.Context, r Topology, c decide.Conf, apply func(context.Context, Topology, decide.Conf) error) error {
	a.cleanStart.Store(nil)
	if c.Upstream != "" {
		local, err := a.cfg.Postgres.Local()
		if err != nil {
			return err
		}
		last, _ := r.Group.LastGrant()
		if c.Epoch.Less(local.Promise) || last.Epoch != c.Epoch || last.Timeline == 0 {
			return errNotYet
		}
		// All of the way: it may stop anywhere on it.
		if err := a.cfg.Postgres.SetLineage(r.Group.Lineage()); err != nil {
			return fmt.Errorf("record the timelines followed: %w", err)
		}
	}
	return apply(ctx, r, c)
}

// claim writes down, before the promotion, that whatever timeline stands above the present one is of this epoch. Older claims
// on such numbers were never followed up.
func (a *Agent) claim(e fsm.Epoch, present fsm.Timeline) error {
	local, err := a.cfg.Postgres.Local()
	if err != nil {
		return err
	}
	made := map[fsm.Timeline]fsm.Epoch{0: e}
	if _, listed := local.Lineage[present]; !listed {
		made[present] = local.LineageOf(present) // it may rest on an older claim
	}
	for tl := range local.Lineage {
		if tl > present {
			made[tl] = e
		}
	}
	return a.cfg.Postgres.SetLineage(made)
}

// record makes the slots while PostgreSQL ends recovery, then tells the state which timeline the promotion made. Only then may standbys follow, and whoever the state by then lets
// in enters. x is nil for a late record.
func (a *Agent) record(ctx context.Context, r Topology, e fsm.Epoch, x *decide.Promote) error {
	if err := a.cfg.Postgres.EnsureMemberSlots(ctx, r); err != nil {
		return fmt.Errorf("make the members' slots: %w", err)
	}
	tl, parent, fork, err := a.cfg.Postgres.AwaitPromotion(ctx)
	if err != nil {
		return fmt.Errorf("wait for the end of recovery: %w", err)
	}
	if err := a.cfg.Postgres.SetLineage(map[fsm.Timeline]fsm.Epoch{tl: e}); err != nil {
		return fmt.Errorf("record the new timeline: %w", err)
	}
	done := fsm.Promoted{Group: r.Group.ID, Epoch: e, Timeline: tl, Parent: parent, Fork: fork, Armed: x != nil && x.Armed}
	if err := a.submit(ctx, done); err != nil || x == nil {
		return err
	}
	return a.letIn(ctx, r, x.Conf)
}

// equipment is what a primary was last seen to have: the roles of an epoch, and these databases.
type equipment struct {
	epoch     fsm.Epoch
	databases []string
}

// equip runs once per epoch, and when the databases change; what is there already costs one look.
func (a *Agent) equip(ctx context.Context, r Topology, e fsm.Epoch) error {
	if err := a.cfg.Postgres.EnsureRolesAndDatabases(ctx, r); err != nil {
		return fmt.Errorf("make roles and databases: %w", err)
	}
	a.equipped.Store(&equipment{e, r.Databases})
	return nil
}

// confirm passes the barrier, makes the first synchronous commit of the epoch, and ends the joint phase.
func (a *Agent) confirm(ctx context.Context, r Topology, x decide.Confirm) error {
	if err := a.cfg.Postgres.Configure(ctx, r, x.Conf); err != nil {
		return fmt.Errorf("set the synchronous standbys: %w", err)
	}
	bctx, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	var err error
	if x.Arm {
		err = a.cfg.Postgres.ActivateSyncCommit(bctx)
	}
	if err == nil {
		err = a.cfg.Postgres.PassSyncBarrier(bctx, r, x.Conf)
	}
	if err != nil {
		if ctx.Err() == nil && bctx.Err() != nil {
			return errNotYet
		}
		return fmt.Errorf("pass the barrier: %w", err)
	}
	if !r.Group.Opened() {
		if err := a.cfg.Postgres.MakeFirstCommit(bctx, x.Epoch); err != nil {
			if ctx.Err() == nil && bctx.Err() != nil {
				return errNotYet // a standby went away: the set may have to change first
			}
			return fmt.Errorf("first synchronous commit: %w", err)
		}
	}
	done := fsm.SyncConfirm{Group: r.Group.ID, Epoch: x.Epoch, Pair: x.Pair, Asked: r.Group.Sync.Asked}
	if err := a.submit(ctx, done); err != nil || r.Group.Opened() {
		return err
	}
	return a.letIn(ctx, r, x.Conf)
}

// letIn lets in at once whom the state of now says: the loop would need another look first. Sessions that Citus has just made stay as they are.
func (a *Agent) letIn(ctx context.Context, r Topology, was decide.Conf) error {
	c := decide.PrimaryConf(a.cfg.Control.State(), a.cfg.Self, was)
	if c.Phase == decide.Closed || c.Epoch != was.Epoch {
		return nil
	}
	if err := a.cfg.Postgres.Configure(ctx, r, c); err != nil {
		return fmt.Errorf("let in %s: %w", c.Phase, err)
	}
	return nil
}

// WaitOpen returns when clients may enter PostgreSQL under this epoch or a later one, or ctx ends.
func (a *Agent) WaitOpen(ctx context.Context, e fsm.Epoch) error {
	tick := time.NewTicker(openPoll)
	defer tick.Stop()
	for {
		if c := a.cfg.Postgres.AppliedConf(); c.Phase == decide.Open && c.Upstream == "" && !c.Epoch.Less(e) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait until the primary accepts clients: %w", ctx.Err())
		case <-tick.C:
		}
	}
}

const openPoll = 2 * time.Millisecond
