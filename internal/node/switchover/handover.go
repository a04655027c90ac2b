package switchover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/node/env"
	"matriarch/internal/ops"
	"matriarch/internal/view"
	"matriarch/pgmanager"
)

// Handover prepares the stop of this node, so that its clients are interrupted as little as possible.
type Handover struct {
	*env.Env
	PG *pgmanager.Instance // nil on an arbiter
	// AnnounceLeaving has the primary remove this node from its synchronous standbys.
	AnnounceLeaving func()
}

const (
	// drainLimit is how long a standby about to stop waits for its primary to let go of it. The primary does so in any case, once it is missing.
	drainLimit = 3 * time.Second
	// askLimit bounds one request of a node that is about to stop: without a majority there is nothing to wait for.
	askLimit = 3 * time.Second
)

// Run prepares an orderly end: a primary switches its group over, and the primary of a standby lets go of it, so that no commit has to
// wait for a node that will not come back. What cannot be prepared is left, and logged: the end itself loses nothing. ctx bounds it.
func (n *Handover) Run(ctx context.Context) {
	if s := n.State(); n.IsPrimary(s) && len(s.Members(n.Group())) > 1 {
		n.warnOfUnloggedTables(ctx)
		began := time.Now()
		switch err := n.switchAway(ctx); {
		case err != nil:
			n.Log.Warn("stopping without a switchover: another member takes over once PostgreSQL is down", "group", int(n.Group()), "error", err)
		default:
			n.Log.Info("handed over before the stop", "group", int(n.Group()), "took", time.Since(began).String())
		}
	}
	if err := n.drain(ctx); err != nil {
		n.Log.Info("stopping while still in the synchronous set: commits may wait until it counts as missing", "error", err)
	}
}

// warnOfUnloggedTables logs the tables that a handover empties.
func (n *Handover) warnOfUnloggedTables(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	if tables, err := n.PG.Unlogged.ListTables(ctx); err != nil {
		n.Log.Warn("could not list the unlogged tables, which are emptied if another member takes over", "error", err)
	} else if len(tables) > 0 {
		n.Log.Warn("unlogged tables are emptied if another member takes over", "tables", fmt.Sprint(tables))
	}
}

// switchAway asks for a switchover until one has taken the group away from here. Only one at a time may pause the cluster: when others
// stop, too, this one waits for its turn.
func (n *Handover) switchAway(ctx context.Context) error {
	led := n.ledLately()
	return admin.Poll(ctx, admin.Often, func() (bool, error) {
		s := n.State()
		switch {
		case !n.IsPrimary(s):
			return true, nil
		case busy(s):
			return false, led()
		}
		op := ops.NewOperation(fsm.Switchover, "the stop of "+n.Self.Name, time.Now())
		actx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		res, err := n.Consensus.Submit(actx, fsm.OperationPut{Group: n.Group(), Operation: op})
		switch {
		case err != nil:
			return false, fmt.Errorf("ask for a switchover: %w", err)
		case !res.OK && busy(n.State()):
			return false, nil
		case !res.OK:
			return false, fmt.Errorf("switchover refused: %s", res.Reason)
		}
		led := n.ledLately()
		read := func() (view.Status, error) { return view.Status{State: n.State()}, led() }
		if _, err := ops.AwaitOperation(ctx, read, s.Groups[n.Group()], op, nil); err != nil {
			return false, fmt.Errorf("switchover %w", err)
		}
		return true, nil
	})
}

// ledLately answers an error once there has been no Raft leader for askLimit: nothing will move then.
func (n *Handover) ledLately() func() error {
	seen := time.Now()
	return func() error {
		if n.Consensus.Status().Leader != "" {
			seen = time.Now()
		}
		if time.Since(seen) > askLimit {
			return errors.New("no Raft leader")
		}
		return nil
	}
}

// busy reports whether a pause of the cluster is under way.
func busy(s *fsm.State) bool {
	for _, g := range s.Groups {
		if g.Op.Pausing() {
			return true
		}
	}
	return false
}

// drain has the primary let go of this standby where its commits would wait otherwise. The tag that says so is this run's own: the next
// start announces what the configuration says.
func (n *Handover) drain(ctx context.Context) error {
	if !n.waitedFor(n.State()) {
		return nil
	}
	n.AnnounceLeaving()
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	led := n.ledLately()
	return admin.Poll(ctx, admin.Often, func() (bool, error) { return !n.waitedFor(n.State()), led() })
}

// waitedFor reports whether the group's primary cannot commit without this standby.
func (n *Handover) waitedFor(s *fsm.State) bool {
	g := s.Groups[n.Group()]
	if !g.Opened() || g.Lease.Holder == n.Self.NodeID || g.Waits() {
		return false // a strict group does not let go before another has come
	}
	for _, p := range g.Sync.Pairs {
		if p.Has(n.Self.NodeID) && p.K >= len(p.S) {
			return true
		}
	}
	return false
}
