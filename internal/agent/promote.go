package agent

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

const (
	// minConfirmWait is the shortest wait for the synchronous standbys, unless it succeeds. The wait needs several
	// round trips and loses its progress when it ends, so it goes on for as long as the agent has nothing better to do.
	minConfirmWait = time.Second

	openPollInterval = 2 * time.Millisecond
)

// promoter turns the lease holder's server into a primary that accepts clients.
type promoter struct {
	*env
	pg           Promoter
	configurator Configurator
	slots        SlotManager
	hooks        Hooks
	releaser     *releaser
	provisioned  atomic.Pointer[provisioning]
}

// provisioning records the epoch in which the primary last created any missing roles and databases, and lists the
// databases.
type provisioning struct {
	epoch     fsm.Epoch
	databases []string
}

// promote makes PostgreSQL writable. The sentinel independently checks the lease deadline once more.
func (p *promoter) promote(ctx context.Context, t Topology, x decide.Promote) error {
	if !x.IsPrepared {
		if err := p.configurator.Configure(ctx, t, x.Conf); err != nil {
			return fmt.Errorf("could not configure PostgreSQL for promotion: %w", err)
		}
	}
	if err := p.hooks.PrePromote(ctx, t, x.Epoch); err != nil {
		return p.releaser.decline(ctx, t.Group.ID, x.Epoch, err)
	}
	if err := p.pg.PreparePromotion(ctx, t); err != nil {
		return fmt.Errorf("could not prepare the promotion: %w", err)
	}
	if err := p.pledge.beginPromotion(p.clock()); err != nil {
		return err
	}
	defer p.pledge.endPromotion()
	until, ok := p.lease.deadline(x.Epoch)
	if !ok {
		return errRetry
	}
	if err := p.claimNewTimelines(x.Epoch, x.From); err != nil {
		return fmt.Errorf("could not record the pending promotion: %w", err)
	}
	if err := p.sentinel.SetDeadline(ctx, x.Epoch, until); err != nil {
		return fmt.Errorf("could not send the lease deadline to the sentinel (fencing process): %w", err)
	}
	err := p.sentinel.Promote(ctx, x.Epoch)
	if errors.Is(err, ErrIneligible) || errors.Is(err, ErrEpochRefused) {
		return p.releaser.decline(ctx, t.Group.ID, x.Epoch, err)
	}
	if err != nil {
		return fmt.Errorf("could not promote PostgreSQL (lease epoch %s): %w", x.Epoch, err)
	}
	if err := p.recordPromotion(ctx, t, x); err != nil {
		return err
	}
	if err := p.admitConnections(ctx, t, x.Conf); err != nil {
		return err
	}
	_ = p.sentinel.refresh(ctx) // If this ping fails, the monitor catches up.
	return nil
}

// claimNewTimelines stores on disk, before a promotion, that any timeline above the current one is created in epoch e.
// The node then knows the origin of its new timeline even if the agent crashes during the promotion. Records of earlier
// attempts that created no timeline are overwritten.
func (p *promoter) claimNewTimelines(e fsm.Epoch, current fsm.Timeline) error {
	local, err := p.store.Local()
	if err != nil {
		return err
	}
	epochs := map[fsm.Timeline]fsm.Epoch{0: e}
	if _, isListed := local.Lineage[current]; !isListed {
		epochs[current] = local.LineageOf(current) // The current timeline may depend on the claim that is replaced.
	}
	for tl := range local.Lineage {
		if tl > current {
			epochs[tl] = e
		}
	}
	return p.store.SetLineage(epochs)
}

// recordPromotion creates the members' replication slots while PostgreSQL ends recovery. It then records the new
// timeline in the replicated state. Standbys may follow the new primary only after the timeline is recorded.
func (p *promoter) recordPromotion(ctx context.Context, t Topology, x decide.Promote) error {
	if err := p.slots.EnsureMemberSlots(ctx, t); err != nil {
		return fmt.Errorf("could not create the members' replication slots: %w", err)
	}
	tl, parent, fork, err := p.pg.AwaitPromotion(ctx)
	if err != nil {
		return fmt.Errorf("PostgreSQL did not finish recovery: %w", err)
	}
	if err := p.store.setTimelineEpoch(tl, x.Epoch); err != nil {
		return fmt.Errorf("could not record the new timeline: %w", err)
	}
	done := fsm.Promoted{Group: t.Group.ID, Epoch: x.Epoch, Timeline: tl, Parent: parent, Fork: fork, Armed: x.Armed}
	return p.submitPromotion(ctx, p.slots, t, done)
}

// adopt takes over a running primary that the sentinel did not start, and subjects it to the lease deadline. No new
// timeline is created.
func (p *promoter) adopt(ctx context.Context, t Topology, e fsm.Epoch) error {
	until, isHeld := p.lease.deadline(e)
	if err := p.pledge.beginPromotion(p.clock()); err != nil {
		return err
	}
	defer p.pledge.endPromotion()
	last, isGranted := t.Group.LastGrant()
	if !isHeld || !isGranted || last.Epoch != e {
		return errRetry
	}
	if err := p.store.setTimelineEpoch(last.Timeline, e); err != nil {
		return fmt.Errorf("could not record the server's current timeline: %w", err)
	}
	// The deadline comes first. Without it, the sentinel would report a primary of another epoch, and the agent would
	// fence that primary.
	if err := p.sentinel.SetDeadline(ctx, e, until); err != nil {
		return fmt.Errorf("could not send the lease deadline to the sentinel (fencing process): %w", err)
	}
	if err := p.sentinel.finishCommand(ctx, "could not adopt the running server",
		p.sentinel.Adopt(ctx, e)); err != nil {
		return err
	}
	conf := decide.Conf{Phase: decide.Members, Epoch: e, InheritedSync: t.Group.InheritedSync}
	return p.configurator.Configure(ctx, t, conf)
}

// confirmSyncSet completes a change of the synchronous standbys. It applies the new synchronous_standby_names, waits
// until the new standbys confirm WAL, and records in the Raft log that the old set no longer counts. A new primary also
// makes its first synchronous commit, and then admits connections.
func (p *promoter) confirmSyncSet(ctx context.Context, t Topology, x decide.ConfirmSync) error {
	configureCtx, cancelConfigure := context.WithTimeout(ctx, slowActionTimeout)
	defer cancelConfigure()
	if err := p.configurator.Configure(configureCtx, t, x.Conf); err != nil {
		return fmt.Errorf("could not set synchronous_standby_names: %w", err)
	}
	began := time.Now()
	waitCtx, cancel := poll.While(ctx, func() bool {
		view := p.snapshot.Load().View
		view.Job = ""
		// The commit would wait forever if a user had made synchronous_standby_names name other standbys since.
		isStillWanted := view.Conf.Equal(x.Conf) && reflect.DeepEqual(decide.Node(view).Action, x)
		return time.Since(began) < minConfirmWait || isStillWanted
	})
	defer cancel()
	if err := p.awaitSyncStandbys(waitCtx, t, x); err != nil {
		if ctx.Err() == nil && waitCtx.Err() != nil {
			return errRetry // A standby may be gone, and the set may have to change first.
		}
		return err
	}
	done := fsm.SyncConfirm{
		Group: t.Group.ID, Epoch: x.Epoch, SyncSet: x.SyncSet, ProposalIndex: t.Group.Sync.ProposalIndex,
	}
	ctx, cancelSubmit := context.WithTimeout(ctx, actionTimeout) // Other actions must not wait long for a Raft leader.
	defer cancelSubmit()
	if err := p.control.submit(ctx, done); err != nil || t.Group.IsOpen() {
		return err
	}
	return p.admitConnections(ctx, t, x.Conf)
}

// awaitSyncStandbys returns once commits demonstrably wait for the new synchronous standbys.
func (p *promoter) awaitSyncStandbys(ctx context.Context, t Topology, x decide.ConfirmSync) (err error) {
	if x.Arm {
		err = p.configurator.ActivateSyncCommit(ctx)
	}
	if err == nil {
		err = p.pg.PassSyncBarrier(ctx, t, x.Conf)
	}
	// Standbys that still log in as Patroni's role can connect only to an open primary, so no commit may wait for them.
	if err != nil || t.Group.IsOpen() || t.Group.InheritedSync != nil {
		return wrapError("could not verify that the synchronous standbys have all WAL", err)
	}
	return wrapError("could not complete the first commit after promotion", p.pg.MakeFirstCommit(ctx, x.Epoch))
}

// admitConnections updates pg_hba.conf to admit cluster members or all clients, as the replicated state allows. It acts
// immediately instead of waiting for the agent's main loop. Existing Citus sessions stay connected.
func (p *promoter) admitConnections(ctx context.Context, t Topology, current decide.Conf) error {
	c := decide.PrimaryConf(p.control.State(), p.self, current)
	if c.Phase == decide.Closed || c.Epoch != current.Epoch {
		return nil
	}
	return wrapError("could not change the client access level "+
		"to "+string(c.Phase), p.configurator.Configure(ctx, t, c))
}

// provision creates the roles and databases that the group must have. It runs once per epoch, and again when the list
// of databases changes.
func (p *promoter) provision(ctx context.Context, t Topology, e fsm.Epoch) error {
	if err := p.pg.EnsureRolesAndDatabases(ctx, t); err != nil {
		return fmt.Errorf("could not create roles and databases: %w", err)
	}
	p.provisioned.Store(&provisioning{e, t.Databases})
	return nil
}

// provisionedEpoch returns the epoch in which the primary last created any missing roles and databases. It returns the
// zero epoch if the list of databases has changed since then.
func (p *promoter) provisionedEpoch(databases []string) fsm.Epoch {
	if last := p.provisioned.Load(); last != nil && slices.Equal(last.databases, databases) {
		return last.epoch
	}
	return fsm.Epoch{}
}

// WaitOpen waits until PostgreSQL accepts clients as the primary of the given epoch or of a later one.
func (a *Agent) WaitOpen(ctx context.Context, e fsm.Epoch) error {
	return wrapError("the primary did not start accepting clients",
		poll.Until(ctx, openPollInterval, func() (bool, error) {
			c := a.cfg.Configurator.AppliedConf()
			return c.Phase == decide.Open && c.Upstream == "" && !c.Epoch.Less(e), nil
		}))
}
