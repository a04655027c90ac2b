package switchover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

// Planner does the parts of a switchover or restart that involve PostgreSQL: it checks the candidate and pauses the
// clients. It runs on the Raft leader, and implements leader.Planner.
type Planner struct {
	Env   *env.Env
	Citus *citus.Pool // nil without Citus
	// ListSlots returns the replication slots of a node's server.
	ListSlots func(context.Context, fsm.Node) ([]fsm.Slot, error)
}

// Check verifies that the group's switchover or restart can run, and makes the primary write a checkpoint. It returns
// the node that will be the primary. An error refuses the operation.
func (pl Planner) Check(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (fsm.NodeID, error) {
	if g.Op.ShardMoveWait > 0 && pl.usesCitus(s) {
		deferCtx, stopDeferring := context.WithCancel(ctx)
		defer stopDeferring() // No move may start during the checkpoints either.
		go pl.deferMoves(deferCtx, term)
		if err := awaitMoves(ctx, g.Op.ShardMoveWait, pl.listMoves); err != nil {
			return "", err
		}
		s = pl.Env.State()
		g = s.Groups[g.ID]
		if g.Op == nil {
			return "", errAbortedDuringMoves
		}
	}
	to, err := pl.checkServers(ctx, s, g)
	// Further checks would only add objections for an operator to read, and would delay the failover that follows.
	if err != nil && g.Op.ReplacesFailingPrimary() {
		return "", err
	}
	if err == nil { // The checkpoints may have taken long.
		s = pl.Env.State()
	}
	ctx, cancel := limitIfRefused(ctx, err)
	defer cancel()
	if err := errlist.Join(err, pl.checkPause(ctx, term, s, g)); err != nil || g.Op.FromUnhealthy {
		return to, err
	}
	return to, pl.shortenShutdown(ctx, s, g, to)
}

// shortenShutdown does in advance what the primary's shutdown would do while clients wait. It follows the checks,
// because a refusal would make it useless.
func (pl Planner) shortenShutdown(ctx context.Context, s *fsm.State, g fsm.Group, to fsm.NodeID) error {
	if g.Op.Kind == fsm.Switchover {
		pl.closeIdleBackends(ctx, s, g, to)
	}
	pl.padWAL(ctx, s.Nodes[g.Lease.Holder], s.Nodes[to])
	if g.Op.Force || g.Op.ReplacesFailingPrimary() {
		return nil
	}
	return pl.checkLockHolders(ctx, s, g) // This check comes last, so that hardly any lock is newer.
}

// maxPaddingTime limits the padding of a WAL segment, and then its replay. The shutdown does whatever is left.
const maxPaddingTime = 5 * time.Second

// padWAL fills the primary's current WAL segment, and waits until the next primary has the padding.
func (pl Planner) padWAL(ctx context.Context, primary, next fsm.Node) {
	end, err := PadWAL.Send(ctx, pl.Env.Router, primary, rpc.None{})
	if err == nil && end != 0 && next.ID != primary.ID {
		ctx, cancel := context.WithTimeout(ctx, maxPaddingTime)
		defer cancel()
		err = pl.checkCandidateReplay(ctx, next, end)
	}
	if err != nil { // The primary may have release 0.3.0.
		pl.Env.Log.Info("could not fill the WAL segment in advance, so the pause may be longer", "error", err)
	}
}

// checkServers is the part of Check that concerns the group's own servers.
func (pl Planner) checkServers(ctx context.Context, s *fsm.State, g fsm.Group) (to fsm.NodeID, err error) {
	to = g.Lease.Holder
	if g.Op.Kind == fsm.Switchover {
		to, err = pl.chooseCandidate(ctx, s, g, g.Op.To)
		if err != nil && g.Op.By.Kind == fsm.AuthorNodeStop { // This reason keeps the stopping node from trying again.
			return "", refusal{fsm.ReasonNoSuccessor.With(err)}
		}
		if err != nil {
			return "", err
		}
		hostErr := decide.CheckCandidateHost(s, *g.Op, to)
		if hostErr != nil && g.Op.By.Kind == fsm.AuthorNodeStop {
			return "", refusal{fsm.ReasonNoSuccessor.With(hostErr)}
		}
		// After another refusal to a stopping node, the failover would have the same effects.
		if !g.Op.Force && !g.Op.FromUnhealthy && g.Op.By.Kind != fsm.AuthorNodeStop {
			err = errlist.Join(pl.checkSlots(ctx, s, g), hostErr)
		}
		if err != nil {
			return "", errlist.Join(err, pl.checkReportedReplay(ctx, s, g, to))
		}
		if err := pl.awaitSlotCopies(ctx, s, g, to); err != nil {
			return "", err
		}
	}
	if g.Op.Kind == fsm.Restart {
		if err := pl.checkRestart(ctx, s, g); err != nil {
			return "", err
		}
	}
	if !g.Op.FromUnhealthy && !g.Op.Force {
		AwaitReadersLeft(ctx, pl.Env, g.Lease.Holder)
	}
	began := time.Now()
	if !g.Op.FromUnhealthy {
		pl.prepareSessions(ctx, s, g, to)
	}
	err = pl.prepareServers(ctx, s, g, to) // The checkpoints come last, because clients keep dirtying buffers.
	if g.Op.ReplacesFailingPrimary() {
		return to, err
	}
	if err == nil && time.Since(began) > maxPreparationAge {
		s = pl.Env.State()
		pl.prepareSessions(ctx, s, g, to)
		err = pl.prepareServers(ctx, s, g, to)
	}
	if err == nil && g.Op.Kind == fsm.Switchover { // A consumer may have created a slot during the checkpoints.
		err = pl.awaitSlotCopies(ctx, s, g, to)
	}
	if err == nil && !g.Op.Force {
		err = pl.checkLockHolders(ctx, s, g)
	}
	return to, err
}

// maxPreparationAge is the time after which many sessions may have begun or changed, so that they are prepared again.
const maxPreparationAge = 10 * time.Second

// refusedTimeout limits the remaining checks of an operation that is refused anyway. They only add objections.
const refusedTimeout = 2 * time.Second

// limitIfRefused returns the context for the remaining checks, which ends after refusedTimeout unless err is nil.
func limitIfRefused(ctx context.Context, err error) (context.Context, context.CancelFunc) {
	if err == nil {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, refusedTimeout)
}

// refusal is an error that rejects a switchover. The group's history stores its reason as a code with arguments, rather
// than as text.
type refusal struct{ fsm.Reason }

func (r refusal) Error() string { return r.String() }

// candidateTimeout is how long the choice of a switchover candidate waits for members that have sent no recent
// keepalive, or have not yet reported that they follow the current primary.
const candidateTimeout = 3 * time.Second

// chooseCandidate returns the node that will become the primary. If requestedID is not empty, only that node is
// considered.
func (pl Planner) chooseCandidate(
	ctx context.Context, s *fsm.State, g fsm.Group, requestedID fsm.NodeID,
) (fsm.NodeID, error) {
	choose := decide.ChooseSwitchoverCandidate
	if g.Op.ReplacesFailingPrimary() { // After a refusal, the election would promote the same standby without a pause.
		choose = decide.ChooseCandidate
	}
	for end := time.Now().Add(candidateTimeout); ; {
		lastSeen := pl.Env.LastSeen(s)
		to, err := choose(s, g, requestedID, lastSeen)
		mayImprove := false
		for _, m := range s.Members(g.ID) {
			ago, ok := lastSeen[m.ID]
			quiet := !ok || ago >= decide.AliveWithin && ago < candidateTimeout+decide.AliveWithin
			mayImprove = mayImprove || quiet || g.Sync.Target().Has(m.ID) && m.Report.Epoch != g.Epoch
		}
		if err == nil || !mayImprove || time.Now().After(end) {
			return to, err
		}
		if !poll.Sleep(ctx, poll.Interval) {
			return "", ctx.Err()
		}
		s = pl.Env.State()
		g = s.Groups[g.ID]
	}
}

// maxCatchUp is how long the candidate may need to replay the primary's newest WAL. Clients will wait as long.
const maxCatchUp = 5 * time.Second

// prepareServers runs checkpoints on the primary, so that its shutdown has little left to write. It then waits until
// the switchover candidate has caught up. Both may take any time, as long as they make progress.
func (pl Planner) prepareServers(ctx context.Context, s *fsm.State, g fsm.Group, to fsm.NodeID) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go pl.cancelOnSilence(ctx, cancel, s, g.Lease.Holder, to)
	defer func() {
		if cause := context.Cause(ctx); errors.Is(cause, errSilent) {
			err = cause
		}
	}()
	primary := s.Nodes[g.Lease.Holder]
	from, err := admin.Checkpoint.Send(ctx, pl.Env.Router, primary, rpc.None{})
	switch {
	case err != nil:
		return message.Errorf("could not run a checkpoint on node %s:"+
			"\nDETAIL: %w;"+
			"\nHINT: if the node is restarting, try again in a few seconds", primary.Name, err)
	case from.Standby:
		return fmt.Errorf("primary %s does not accept writes: it is in recovery", primary.Name)
	case primary.ID == to:
		return nil
	}
	took, err := poll.RepeatWhileFaster(maxCatchUp, func() error {
		return pl.checkCandidateReplay(ctx, s.Nodes[to], max(from.LSN, pl.getReportedLSN(primary.ID)))
	})
	if err == nil && took >= maxCatchUp {
		return message.Errorf("node %s does not catch up with %s, and clients would wait %s for it:"+
			"\nHINT: try again when less is written",
			s.Name(to), primary.Name, fsm.FormatDuration(took.Round(time.Second)))
	}
	return err
}

// getReportedLSN returns the WAL position in a primary's last keepalive. The result is 0 on a new Raft leader that has
// no keepalive yet, and on a node that no longer leads.
func (pl Planner) getReportedLSN(primary fsm.NodeID) fsm.LSN {
	l := pl.Env.Leading.Load()
	if l == nil {
		return 0
	}
	last, _ := l.LastKeepalive(primary)
	return last.Report.Replay
}

// checkCandidateReplay returns an error unless the switchover candidate n replays the WAL up to targetLSN. The
// candidate's status alone is not enough, because a hung walreceiver still appears to be streaming.
func (pl Planner) checkCandidateReplay(ctx context.Context, n fsm.Node, targetLSN fsm.LSN) error {
	switch why, err := WaitReplay.Send(ctx, pl.Env.Router, n, targetLSN); {
	case err != nil:
		return fmt.Errorf("node %s is not responding: %w", n.Name, err)
	case why != "":
		return fmt.Errorf("%s %s", n.Name, why)
	}
	return nil
}

// checkReportedReplay returns an error unless the candidate advances towards the LSN in the primary's last keepalive. A
// dry run and a refused switchover use it instead of prepareServers, because they must not cause checkpoints.
func (pl Planner) checkReportedReplay(ctx context.Context, s *fsm.State, g fsm.Group, to fsm.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, 2*replayStallLimit)
	defer cancel()
	err := pl.checkCandidateReplay(ctx, s.Nodes[to], pl.getReportedLSN(g.Lease.Holder))
	if ago, isSeen := pl.Env.LastSeen(s)[to]; ctx.Err() != nil && isSeen && ago < decide.AliveWithin {
		return nil // The candidate is still catching up, and a switchover would wait for that.
	}
	return err
}

// maxSilence is how long a node may go without a keepalive while it runs the checkpoint before a switchover. The
// checkpoint may take minutes, but a live agent keeps sending keepalives.
const maxSilence = 5 * decide.AliveWithin

var errSilent = errors.New("has sent no keepalive to the Raft leader")

// cancelOnSilence cancels ctx as soon as one of the nodes has sent no keepalive for maxSilence.
func (pl Planner) cancelOnSilence(
	ctx context.Context, cancel context.CancelCauseFunc, s *fsm.State, nodes ...fsm.NodeID,
) {
	_ = poll.Until(ctx, 5*poll.Interval, func() (bool, error) {
		lastSeen := pl.Env.LastSeen(s)
		for _, id := range nodes {
			if ago, known := lastSeen[id]; known && ago > maxSilence {
				cancel(fmt.Errorf("node %s %w for %s", s.Name(id), errSilent, fsm.FormatDuration(maxSilence)))
				return true, nil
			}
		}
		return false, nil
	})
}

// WaitOpen waits until the group's primary accepts client connections. It asks the primary's node directly, because the
// cluster state marks the primary as ready shortly before PostgreSQL really accepts connections.
func (pl Planner) WaitOpen(ctx context.Context, s *fsm.State, g fsm.GroupID) error {
	p, ok := s.Primary(g)
	if !ok {
		return fmt.Errorf("%s has no primary that accepts connections", s.Label(g))
	}
	_, err := WaitOpen.Send(ctx, pl.Env.Router, p, s.Groups[g].Epoch)
	return err
}

// dryRunTimeout bounds the checks of a dry run.
const dryRunTimeout = time.Minute

// DryRun returns the node that a switchover would make primary. It changes nothing.
func (pl Planner) DryRun(ctx context.Context, q leader.SwitchoverCheck) (fsm.NodeID, error) {
	l := pl.Env.Leading.Load()
	if l == nil || !l.Pin() {
		return "", env.ErrNotLeader
	}
	defer l.Unpin()
	s := pl.Env.State()
	g, ok := s.Groups[q.Group]
	if !ok {
		return "", fmt.Errorf("group %d does not exist", q.Group)
	}
	// The other checks need an open primary that Matriarch manages.
	put := fsm.ImmediateOperation(g.ID, fsm.Switchover, q.To)
	var refusals []error
	for _, res := range s.Refusals(put) {
		refusals = append(refusals, res.Err())
	}
	if err := errlist.Join(refusals...); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, dryRunTimeout)
	defer cancel()
	to, err := pl.chooseCandidate(ctx, s, g, q.To)
	if err == nil {
		err = pl.checkReportedReplay(ctx, s, g, to)
	}
	if pl.Env.Leading.Load() != l { // A node that no longer leads receives no keepalives.
		return "", env.ErrNotLeader
	}
	ctx, cancelChecks := limitIfRefused(ctx, err)
	defer cancelChecks()
	if !q.Force {
		err = errlist.Join(err, pl.checkSlots(ctx, s, g), decide.CheckCandidateHost(s, put.Operation, to),
			pl.checkLockHolders(ctx, s, g))
	}
	return to, cmp.Or(errlist.Join(err, pl.previewPause(ctx, l.Term(), s, q)), ctx.Err())
}
