package agent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// RebuildSource is the member that a clone or a rewind copies from.
type RebuildSource struct {
	Node    fsm.Node
	Epoch   fsm.Epoch                  // the epoch of the group's primary
	Lineage map[fsm.Timeline]fsm.Epoch // the epoch that created each timeline in the history of that primary
}

// CloneOptions control how a clone replaces the data directory.
type CloneOptions struct {
	IsOldDataRedundant bool   // The primary has all WAL of the old data directory, so that directory need not be kept.
	OneCopy            bool   // The old directory is deleted before the copy begins.
	MayDeleteOld       bool   // The operator has agreed to that deletion if the disk has no room for both directories.
	Source             string // If not empty, Source overrides the setting replica_sources.

	// BeforeDelete, if not nil, is called just before such a deletion. An error ends the clone, and keeps the old data.
	BeforeDelete func(context.Context) error
}

// CloneResult describes a finished clone.
type CloneResult struct {
	At       time.Time `json:"at"`
	From     string    `json:"from"`               // a member's name, or "backup" and a label
	Fallback string    `json:"fallback,omitempty"` // why the chosen backup could not be used
}

// rebuilder runs the jobs that create or replace the data directory.
type rebuilder struct {
	*env
	pg      Rebuilder
	peers   Peers
	stopper *stopper

	recordedEpoch fsm.Epoch // the epoch in which the history got the reason for a clone that has not succeeded yet

	comparedEpoch  fsm.Epoch                 // the epoch of the primary that compareWAL has asked last
	comparingSince time.Time                 // when compareWAL first asked that primary
	mismatchEpoch  atomic.Pointer[fsm.Epoch] // see decide.View.WALMismatchEpoch

	failedRelink atomic.Pointer[relinkFailure]
	deltaTimer   poll.StallTimer[fsm.Epoch] // begins with an epoch's first ErrDeltaUnavailable
}

func (r *rebuilder) initDB(ctx context.Context, t Topology) error {
	if err := r.confirmInitClaim(ctx, t); err != nil {
		return err
	}
	return r.pg.InitDB(ctx)
}

// announceSystemID records a new group's system identifier and first timeline in the replicated state.
func (r *rebuilder) announceSystemID(ctx context.Context, t Topology) error {
	if err := r.confirmInitClaim(ctx, t); err != nil {
		return err
	}
	id, tl, err := r.pg.IdentifySystem(ctx)
	if err != nil {
		return fmt.Errorf("could not read the system identifier of the data directory: %w", err)
	}
	if err := r.store.setTimelineEpoch(tl, fsm.Epoch{}); err != nil {
		return fmt.Errorf("could not record the first timeline: %w", err)
	}
	return r.control.submit(ctx, fsm.Initialised{Group: t.Group.ID, Node: r.self, SystemID: id, Timeline: tl})
}

// confirmInitClaim checks in the latest committed state that the group still has no data, and that this node was chosen
// to run initdb. The local state is not enough: a starting node replays old Raft entries, in which the group had no
// data yet.
func (r *rebuilder) confirmInitClaim(ctx context.Context, t Topology) error {
	return r.control.confirmDecision(ctx, t.Group.ID, func(_ *fsm.State, g fsm.Group) bool {
		return g.SystemID == "" && g.ClaimedBy == r.self
	})
}

// confirmPrimary checks in the latest committed state that the group's primary is still the primary of epoch e, and
// may be copied.
func (r *rebuilder) confirmPrimary(ctx context.Context, group fsm.GroupID, e fsm.Epoch) error {
	return r.control.confirmDecision(ctx, group, func(s *fsm.State, g fsm.Group) bool {
		return g.Epoch == e && mayCloneFromPrimary(s, g)
	})
}

// mayCloneFromPrimary reports whether the group has a primary that accepts clients. If it must not commit alone, a
// completed promotion is enough, because the primary may need a new standby before it can accept clients.
func mayCloneFromPrimary(s *fsm.State, g fsm.Group) bool {
	_, isPromoted := s.PromotedPrimary(g.ID)
	return g.IsOpen() || isPromoted && s.NeedsStandby(g)
}

// confirmAndStop checks that the group's primary is still the primary of epoch e, and then stops the local server if it
// is running.
func (r *rebuilder) confirmAndStop(ctx context.Context, group fsm.GroupID, e fsm.Epoch, isRunning bool) error {
	if err := r.confirmPrimary(ctx, group, e); err != nil || !isRunning {
		return err
	}
	return r.stopper.stopAfterHook(ctx)
}

// comparisonTimeout is how long a standby tries to compare its WAL with a primary that does not answer. The standby is
// then cloned, which needs only the primary's PostgreSQL port.
const comparisonTimeout = 30 * time.Second

// compareWAL records the primary's lineage if the primary has all WAL of this standby.
func (r *rebuilder) compareWAL(ctx context.Context, t Topology, x decide.CompareWAL) error {
	if r.comparedEpoch != x.Epoch {
		r.comparedEpoch, r.comparingSince = x.Epoch, time.Now()
	}
	comparison := r.peers.CompareWAL(ctx, t.ResolveNode(t.Group.Lease.Holder), x.Timeline)
	// The answer counts only if the member was still the primary of that epoch when it answered.
	if err := r.confirmPrimary(ctx, t.Group.ID, x.Epoch); err != nil {
		r.comparedEpoch = fsm.Epoch{} // This node may be cut off, which says nothing about the primary.
		return err
	}
	if comparison == nil {
		return r.store.SetLineage(t.Group.TimelineEpochs())
	}
	if !errors.Is(comparison, ErrWALMismatch) && time.Since(r.comparingSince) < comparisonTimeout {
		return fmt.Errorf("could not compare this node's WAL with the primary's: %w", comparison)
	}
	r.log.Info("this node needs a clone", "reason", comparison)
	r.mismatchEpoch.Store(&x.Epoch)
	return nil
}

// chooseCloneOptions returns the options of a clone that the rules have chosen.
func (r *rebuilder) chooseCloneOptions(v decide.View, g fsm.Group) CloneOptions {
	isOneCopy := v.State.Cluster.Settings.ReplicaOneCopy
	if decide.HasSupersededData(g, v.Local) {
		mayDelete := isOneCopy && !v.State.MustKeepFormerData(g, r.self) ||
			decide.MayDeleteSupersededData(v.State, g, r.self)
		claim := func(ctx context.Context) error { return r.claimFormerData(ctx, g) }
		return CloneOptions{IsOldDataRedundant: true, MayDeleteOld: mayDelete, BeforeDelete: claim}
	}
	// If a standby follows the primary, and the primary has removed the next WAL that it needs, then the standby is
	// only behind. It has no WAL that the primary never had.
	isBehind := v.PG.WALRemoved && v.Conf.Upstream != ""
	return CloneOptions{IsOldDataRedundant: isBehind, MayDeleteOld: isBehind && isOneCopy}
}

func (r *rebuilder) clone(ctx context.Context, v decide.View, x decide.Clone, reason fsm.Reason) error {
	g, from := r.control.group(v.State), v.State.Nodes[x.From]
	if err := r.confirmPrimary(ctx, g.ID, x.Epoch); err != nil {
		return err
	}
	opts := r.chooseCloneOptions(v, g)
	if v.Sentinel.Postmaster != 0 {
		// A running standby still serves readers, so it is not stopped for a clone that would not fit.
		if err := r.pg.CheckCloneSpace(ctx, from, opts); err != nil {
			return err
		}
		if err := r.stopper.stopAfterHook(ctx); err != nil {
			return err
		}
	}
	hasVanished := !v.Local.HasData && v.Local.Unfinished == "" && len(v.Local.Lineage) > 0
	if (v.Local.HasData || hasVanished) && !v.Local.CloneInterrupted && r.recordedEpoch != x.Epoch {
		r.recordedEpoch = x.Epoch
		if err := r.control.submit(ctx, fsm.RecordClone{Node: r.self, Reason: reason}); err != nil {
			r.log.Warn("could not record the reason for the clone in the history", "error", err)
		}
	}
	ctx, cancel := r.endCloneForRelink(ctx, v)
	defer cancel()
	if err := r.pg.Clone(ctx, RebuildSource{from, x.Epoch, g.TimelineEpochs()}, opts); err != nil {
		if errors.Is(context.Cause(ctx), poll.ErrObsolete) {
			return errRetry
		}
		return err
	}
	r.recordedEpoch = fsm.Epoch{}
	return nil
}

func (r *rebuilder) rewind(ctx context.Context, v decide.View, x decide.Rewind) error {
	g := r.control.group(v.State)
	if !g.IsOpen() { // If the new primary cannot be reached, this standby must run to help replace it (rule C141).
		if err := r.peers.PingPostgres(ctx, v.State.Nodes[x.From]); err != nil {
			return fmt.Errorf("could not reach primary %s for a rewind: %w", v.State.Name(x.From), err)
		}
	}
	if err := r.confirmAndStop(ctx, g.ID, x.Epoch, v.Sentinel.Postmaster != 0); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // The rewind is canceled when the epoch ends, because the WAL that it waits for will not arrive.
		defer cancel()
		for poll.Sleep(ctx, idleInterval) {
			if l := r.control.State().Groups[g.ID].Lease; l.Holder == "" || l.Epoch != x.Epoch {
				return
			}
		}
	}()
	from := RebuildSource{v.State.Nodes[x.From], x.Epoch, g.TimelineEpochs()}
	err := r.pg.Rewind(ctx, r.control.topology(v.State), from, x.Fork)
	_ = r.sentinel.refresh(ctx) // The rewind starts the server. If this ping fails, the monitor catches up.
	return err
}

func (r *rebuilder) trimWAL(ctx context.Context, t Topology, x decide.TrimWAL) error {
	if err := r.confirmAndStop(ctx, t.Group.ID, x.Epoch, true); err != nil {
		return err
	}
	return r.pg.TrimWAL(ctx, x.Timeline, x.Fork)
}

// installRestore replaces the data directory with the result of a restore, unless an operator has canceled the restore.
func (r *rebuilder) installRestore(ctx context.Context, t Topology, id string) error {
	if err := r.control.confirmDecision(ctx, t.Group.ID, func(s *fsm.State, g fsm.Group) bool {
		return g.Restore != nil && g.Restore.ID == id && s.MayInstallCopy(t.Group.ID)
	}); err != nil {
		return err
	}
	if err := r.pg.InstallRestoredCopy(ctx, id); err != nil {
		return err
	}
	return r.control.submit(ctx, fsm.RestoreMove{Group: t.Group.ID, ID: id, Done: true})
}
