// Package handover prepares the stop of a node. A primary requests a switchover, as an operator would, and a standby
// leaves the synchronous standbys.
package handover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/ops"
	"matriarch/internal/switchover"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager"
)

// Handover moves this node's duties to other members before the node stops, so that clients are interrupted as little
// as possible.
type Handover struct {
	Env *env.Env
	PG  *pgmanager.Instance // nil on an arbiter
	// AnnounceLeaving asks the primary to remove this node from its synchronous standbys.
	AnnounceLeaving func()
	// RefuseReaders asks all proxies to take their sessions away from this node's standby.
	RefuseReaders func()
	// Proxy is nil on a node without one.
	Proxy Proxy

	slotCopySteps atomic.Int64
}

// Proxy is the node's proxy. Its counts do not block.
type Proxy interface {
	// Drain closes the ports, and waits until the sessions have ended.
	Drain(context.Context)
	CountSessions() int
	// CountPreparations grows with each step in which a switchover prepares the sessions.
	CountPreparations() int64
}

const (
	// drainTimeout is how long a stopping standby waits for its primary to remove it from the synchronous standbys. If
	// the wait times out, the primary removes the standby after it has disconnected.
	drainTimeout = 3 * time.Second
	// probeTimeout limits the test of whether another standby has stopped.
	probeTimeout = 200 * time.Millisecond
	// requestTimeout limits one query of a stopping node. Without a Raft majority, waiting longer is useless.
	requestTimeout = 3 * time.Second
	// retryDelay is the time between two switchovers of a stopping primary. Clients and the switchovers of other groups
	// proceed meanwhile.
	retryDelay = 2 * time.Second
	// The drain's time limit begins again whenever the number of the proxy's sessions passes a multiple of drainStep.
	// That extends the drain by at most maxDrainExtension, because any role can end its sessions slowly.
	drainStep, maxDrainExtension = 20, 20 * time.Second
)

// Run hands over this node's role before the node stops. On a primary, it requests a switchover. A server that remains
// then writes its dirty pages while it still serves. Next, the clients get time to finish their transactions. A standby
// finally has itself removed from the synchronous standbys, so that no commit waits for it. A step that fails is logged
// and skipped, because the stop loses no data either way. Run returns early if ctx ends. The switchover
// and the checkpoint each end after stop.handover_timeout without progress.
func (h *Handover) Run(ctx context.Context) {
	e := h.Env
	if h.PG != nil && e.Config.Stop.HandoverTimeout > 0 && !h.trySwitchover(ctx) {
		if err := h.whileAdvancing(ctx, h.PG.Checkpointer.PrepareShutdown); err != nil {
			e.Log.Info("shutting down without a checkpoint in advance", "error", err)
		}
	}
	if h.PG != nil {
		h.DrainClients(ctx)
	}
	if err := h.leaveSyncStandbys(ctx); err != nil {
		e.Log.Info("shutting down while still a synchronous standby: commits may wait until the cluster detects that "+
			"this node is down",
			"error", err)
	}
}

// DrainClients lets the open transactions of this node's proxy and of its server finish, for up to pause_lock_timeout
// after the proxies have stopped admitting new ones. Hundreds of sessions get more time for their handoffs.
func (h *Handover) DrainClients(ctx context.Context) {
	e := h.Env
	isPrimary := e.IsPrimary(e.State())
	if !isPrimary {
		h.RefuseReaders()
	}
	limit := switchover.GetDrainLimit(e.State())
	e.Log.Info("waiting for the transactions of the node's clients", "limit", fsm.FormatDuration(limit))
	ctx, stopWatching := poll.While(ctx, func() bool { // A primary needs the rest of its lease for a clean shutdown.
		return !isPrimary || e.Consensus.Status().LastContact < requestTimeout
	})
	defer stopWatching()
	err := h.awaitDrain(ctx, limit, func(ctx context.Context) {
		if h.Proxy != nil {
			h.Proxy.Drain(ctx)
		}
		if !isPrimary {
			switchover.AwaitReadersLeft(ctx, e, e.Self.NodeID)
		}
		_ = poll.Until(ctx, poll.Interval, func() (bool, error) { // A server that does not answer has no clients.
			isInUse, err := h.PG.Server.HasActiveClients(ctx)
			return !isInUse, err
		})
	})
	if err != nil {
		e.Log.Warn("shutting down although clients may still be in a transaction")
	}
}

// awaitDrain runs drain, and gives up once too few sessions have left the proxy for the duration limit.
func (h *Handover) awaitDrain(ctx context.Context, limit time.Duration, drain func(context.Context)) error {
	ctx, cancel := context.WithTimeout(ctx, limit+maxDrainExtension)
	defer cancel()
	countSteps := func() int {
		if h.Proxy == nil {
			return 0
		}
		return h.Proxy.CountSessions() / drainStep
	}
	return poll.WhileAdvancing(ctx, limit, countSteps, func(ctx context.Context) error {
		drained := make(chan struct{})
		go func() { // A hung disk can block this beyond the end of ctx.
			defer close(drained)
			drain(ctx)
		}()
		select {
		case <-drained:
		case <-ctx.Done():
		}
		return ctx.Err()
	})
}

// trySwitchover reports whether this node was a primary, and has switched over.
func (h *Handover) trySwitchover(ctx context.Context) bool {
	e := h.Env
	if s := e.State(); !e.IsPrimary(s) || len(s.Members(e.Group())) == 1 {
		return false
	}
	h.warnOfUnloggedTables(ctx)
	began := time.Now()
	err := h.whileAdvancing(ctx, func(ctx context.Context) error {
		// A stop cannot be refused, so a migration gets as long as possible. An error leaves no holder to wait for.
		if holders, _ := h.PG.Server.AwaitLockHolders(ctx, e.Config.Stop.HandoverTimeout/2); len(holders) > 0 {
			e.Log.Warn("ending sessions that work under an advisory lock",
				"sessions", switchover.DescribeLockHolders(holders))
		}
		for _, n := range e.State().Members(e.Group()) { // The Raft leader may choose any of these standbys.
			if n.Report.State == fsm.StateStreaming {
				go switchover.CountCopySteps(ctx, e.Router, n, &h.slotCopySteps)
			}
		}
		return h.retryWhileAborted(ctx, h.switchOver)
	})
	if err != nil {
		e.Log.Warn("could not switch over before shutdown: stopping PostgreSQL without a switchover",
			"group", e.Config.Node.Group, "error", err)
		return false
	}
	e.Log.Info("switched over to another node before shutdown",
		"group", e.Config.Node.Group, "duration", fsm.FormatDuration(time.Since(began)))
	return true
}

func (h *Handover) whileAdvancing(ctx context.Context, work func(context.Context) error) error {
	return poll.WhileAdvancing(ctx, h.Env.Config.Stop.HandoverTimeout, h.ReadProgress, work)
}

// Progress changes while the stop of a node advances.
type Progress struct {
	Checkpoint pgmanager.CheckpointProgress
	Replayed   int64 // the bytes that a switchover's lagging candidate has replayed
	Steps      int64 // grows while a standby advances with its copies of logical slots, or sessions are prepared
}

// ReadProgress returns the progress of the handover, or of the shutdown that follows. It accesses no disk.
func (h *Handover) ReadProgress() Progress {
	candidate, _ := ops.FindLaggingCandidate(h.Env.State(), h.Env.Group())
	steps := h.slotCopySteps.Load()
	if h.Proxy != nil {
		steps += h.Proxy.CountPreparations()
	}
	return selectProgress(h.PG.Checkpointer.ReadProgress(), candidate.Report.Replayed, steps)
}

// selectProgress returns the signs of the work that the handover waits for. No standby's progress excuses this node's
// checkpoint. Otherwise every possible candidate counts, because only the Raft leader knows its choice. That excuses
// no other standby: the leader ends the switchover when its candidate stands still.
func selectProgress(checkpoint pgmanager.CheckpointProgress, replayed, steps int64) Progress {
	if checkpoint.IsAwaited {
		return Progress{Checkpoint: checkpoint}
	}
	return Progress{Replayed: replayed, Steps: steps}
}

// warnOfUnloggedTables logs the unlogged tables, which will be empty after a switchover.
func (h *Handover) warnOfUnloggedTables(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if tables, err := h.PG.Unlogged.ListTables(ctx); err != nil {
		h.Env.Log.Warn("could not list the unlogged tables, which are emptied by a switchover or failover",
			"error", err)
	} else if len(tables) > 0 {
		h.Env.Log.Warn("unlogged tables are emptied by a switchover or failover", "tables", fmt.Sprint(tables))
	}
}

// retryWhileAborted calls switchOver until it succeeds, another attempt is useless, or stop.handover_timeout has passed
// since the first abort. Most causes of an abort pass, such as a lock or a failover in another group. It returns the
// error of the last attempt.
func (h *Handover) retryWhileAborted(ctx context.Context, switchOver func(context.Context) error) error {
	var firstAbort time.Time // Each attempt runs a checkpoint, so the time without progress is no limit.
	for {
		err := switchOver(ctx)
		firstAbort = cmp.Or(firstAbort, time.Now())
		aborted, isAborted := errors.AsType[*ops.AbortedError](err)
		if !isAborted || aborted.Primary != h.Env.Self.Name || aborted.Operation.Outcome == fsm.Cancelled ||
			aborted.Operation.Reason.Has(fsm.ReasonNoSuccessor) ||
			time.Since(firstAbort)+retryDelay >= h.Env.Config.Stop.HandoverTimeout {
			return err
		}
		h.Env.Log.Info("could not switch over before shutdown, will try again", "error", err)
		if !poll.Sleep(ctx, retryDelay) {
			return err
		}
	}
}

// switchOver requests a switchover, and waits until this node is no longer the primary. Only one switchover or restart
// may pause the cluster's clients at a time, so nodes that stop together wait for each other.
func (h *Handover) switchOver(ctx context.Context) error {
	e := h.Env
	return poll.Until(ctx, poll.Interval, func() (bool, error) {
		s, err := h.readState(ctx)
		switch {
		case err != nil || !e.IsPrimary(s):
			return true, err
		case s.PausesClients():
			return false, nil
		}
		op := ops.NewOperation(fsm.Switchover, fsm.Author{Kind: fsm.AuthorNodeStop, Name: e.Self.Name}, time.Now())
		op.ShardMoveWait = e.Config.Stop.HandoverTimeout
		submitCtx, cancel := poll.While(ctx, func() bool { // A commit can take long on slow disks.
			return e.Consensus.Status().LastContact < requestTimeout
		})
		defer cancel()
		res, err := e.Consensus.Submit(submitCtx, fsm.OperationPut{Group: e.Group(), Operation: op})
		switch {
		case err != nil:
			return false, fmt.Errorf("could not request a switchover: %w", err)
		case !res.OK && e.State().PausesClients():
			return false, nil
		case !res.OK:
			return false, fmt.Errorf("switchover refused: %w", res.Err())
		}
		read := func() (view.Status, error) {
			s, err := h.readState(ctx)
			return view.Status{State: s}, err
		}
		_, err = ops.AwaitOperation(ctx, read, s.Groups[e.Group()], op, nil)
		return true, err
	})
}

// readState returns the cluster state, or an error if the Raft majority is lost. It is not enough that Raft names a
// leader: a non-voter names a lost leader for so long that a lease could expire meanwhile.
func (h *Handover) readState(ctx context.Context) (*fsm.State, error) {
	if silence := h.Env.Consensus.Status().LastContact; silence >= 0 && silence < time.Second {
		return h.Env.State(), nil // A read would cost a log entry.
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return h.Env.Consensus.Read(ctx)
}

// leaveSyncStandbys waits until the primary no longer needs this standby to commit. It sets the tag nosync, which the
// next start resets to the configured value.
func (h *Handover) leaveSyncStandbys(ctx context.Context) error {
	down := h.listStoppedSyncStandbys(ctx)
	if !h.isRequiredForCommits(down) {
		return nil
	}
	g := h.Env.GroupState()
	others := ops.Subtract(g.Sync.Target().S, append(down, h.Env.Self.NodeID))
	if len(others) == 0 && h.Env.State().NeedsStandby(g) {
		h.Env.Log.Warn("stopping the last synchronous standby: commits wait until another standby streams")
		return nil
	}
	h.AnnounceLeaving()
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	return poll.Until(ctx, poll.Interval, func() (bool, error) { return !h.isRequiredForCommits(down), nil })
}

// listStoppedSyncStandbys returns the synchronous standbys whose servers refuse connections. The primary removes them
// only after degrade_after, and cannot do so once this node's stop has ended the Raft majority.
func (h *Handover) listStoppedSyncStandbys(ctx context.Context) (stopped []fsm.NodeID) {
	s := h.Env.State()
	dialer := net.Dialer{Timeout: probeTimeout}
	for _, id := range s.Groups[h.Env.Group()].Sync.Target().S {
		if conn, err := dialer.DialContext(ctx, "tcp", s.Nodes[id].Postgres); err == nil {
			_ = conn.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			stopped = append(stopped, id)
		}
	}
	return stopped
}

// isRequiredForCommits reports whether the group's primary cannot commit without this standby and the stopped ones.
func (h *Handover) isRequiredForCommits(stopped []fsm.NodeID) bool {
	g := h.Env.GroupState()
	if !g.IsOpen() || g.Lease.Holder == h.Env.Self.NodeID || g.IsStrict() {
		return false // A strict group keeps the standby until another one replaces it.
	}
	for _, p := range g.Sync.Sets {
		if p.Has(h.Env.Self.NodeID) && p.K >= len(ops.Subtract(p.S, stopped)) {
			return true
		}
	}
	return false
}
