package switchover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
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

// Check verifies that the group's switchover or restart can run, and makes the old and the new primary write a
// checkpoint. It returns the node that will be the primary. An error refuses the operation.
func (pl Planner) Check(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (fsm.NodeID, error) {
	if g.Op.ShardMoveWait > 0 && pl.Citus != nil {
		if err := pl.awaitMoves(ctx, g); err != nil {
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
	ctx, cancel := limitIfRefused(ctx, err)
	defer cancel()
	return to, errlist.Join(err, pl.checkPause(ctx, term, s, g))
}

// checkServers is the part of Check that concerns the group's own servers.
func (pl Planner) checkServers(ctx context.Context, s *fsm.State, g fsm.Group) (to fsm.NodeID, err error) {
	to = g.Lease.Holder
	if g.Op.Kind == fsm.Switchover {
		to, err = pl.chooseCandidate(ctx, s, g, g.Op.To)
		if err != nil && g.Op.By.Kind == fsm.AuthorNodeStop { // This reason tells the stopping node not to try again.
			return "", refusal{fsm.ReasonNoSuccessor.With(err)}
		}
		if err != nil {
			return "", err
		}
		if !g.Op.Force && !g.Op.FromUnhealthy {
			err = checkSlotsCopied(s.Nodes[to])
			if g.Op.By.Kind != fsm.AuthorNodeStop { // The failover after a refusal would lose these slots too.
				err = errlist.Join(err, pl.checkSlotsProtected(ctx, s, g))
			}
		}
		if err != nil {
			return "", errlist.Join(err, pl.checkReportedReplay(ctx, s, g, to))
		}
	}
	if g.Op.Kind == fsm.Restart {
		if err := pl.checkRestart(ctx, s, g); err != nil {
			return "", err
		}
	}
	checkpoint := func() error { return pl.checkpointBoth(ctx, s, g.Lease.Holder, to) }
	if g.Op.ReplacesFailingPrimary() {
		return to, checkpoint()
	}
	pl.prepareSessions(ctx, s, g, to) // The checkpoints come last, because clients keep dirtying buffers.
	return to, repeatCheckpoint(checkpoint)
}

const (
	// shortCheckpoint is the duration below which another checkpoint would gain little.
	shortCheckpoint = 150 * time.Millisecond
	// checkpointBudget keeps the repeated checkpoints well within the time limit of the check phase.
	checkpointBudget = time.Minute
)

// repeatCheckpoint runs checkpoints for as long as each is clearly shorter than the one before. The shutdown must write
// the buffers that clients have dirtied during the last checkpoint, so that checkpoint should be short.
func repeatCheckpoint(checkpoint func() error) error {
	deadline, previous := time.Now().Add(checkpointBudget), checkpointBudget
	for {
		began := time.Now()
		err := checkpoint()
		took := time.Since(began)
		if err != nil || took < shortCheckpoint || took > previous*3/4 || took > time.Until(deadline) {
			return err
		}
		previous = took
	}
}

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

// checkSlotsCopied returns an error if a switchover candidate does not yet have a copy of each of the primary's logical
// replication slots.
func checkSlotsCopied(candidate fsm.Node) error {
	if decide.MissesSlotCopies(candidate) {
		return refusal{fsm.ReasonSlotsNotCopied.With(candidate.Name,
			candidate.Report.Conditions.Find(fsm.SlotCopiesMissing))}
	}
	return nil
}

// slotQueryTimeout limits the query for the primary's slots.
const slotQueryTimeout = 2 * time.Second

// checkSlotsProtected returns an error if the primary has logical slots of which the standbys keep no copies. It asks
// the server, because the cluster state lists a new slot only after a few seconds.
func (pl Planner) checkSlotsProtected(ctx context.Context, s *fsm.State, g fsm.Group) error {
	ctx, cancel := context.WithTimeout(ctx, slotQueryTimeout)
	defer cancel()
	slots, err := pl.ListSlots(ctx, s.Nodes[g.Lease.Holder])
	if err != nil { // A switchover may be the remedy for a primary that refuses sessions.
		slots = g.OtherSlots
	}
	if names := g.ListUnprotectedSlots(slots); len(names) > 0 {
		return refusal{fsm.ReasonSlotsUnprotected.With(strings.Join(names, ", "))}
	}
	return nil
}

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

// checkpointBoth runs a checkpoint on the primary and on the switchover candidate, so that the shutdown and the
// promotion have little left to write. It returns an error if the candidate does not stream or is too far behind.
func (pl Planner) checkpointBoth(ctx context.Context, s *fsm.State, holder, to fsm.NodeID) error {
	var from, cand Position
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go pl.cancelOnSilence(ctx, cancel, s, holder, to)
	g, gctx := errgroup.WithContext(ctx)
	request := func(id fsm.NodeID, at *Position) (err error) {
		*at, err = Checkpoint.Send(gctx, pl.Env.Router, s.Nodes[id], rpc.None{})
		if err != nil {
			return fmt.Errorf("could not run a checkpoint on node %s: %w; if the node is restarting, try again in a "+
				"few seconds", s.Nodes[id].Name, err)
		}
		return nil
	}
	g.Go(func() error { return request(holder, &from) })
	g.Go(func() error { return request(to, &cand) })
	if err := g.Wait(); err != nil {
		if cause := context.Cause(ctx); errors.Is(cause, errSilent) {
			return cause
		}
		return err
	}
	switch lag := int64(from.LSN) - int64(cand.LSN); {
	case from.Standby:
		return fmt.Errorf("primary %s does not accept writes: it is in recovery", s.Name(holder))
	case holder != to && !cand.Streaming:
		return fmt.Errorf("node %s is not streaming", s.Name(to))
	case cand.Replay != "":
		return fmt.Errorf("node %s has not replayed all the WAL that it received: %s", s.Name(to), cand.Replay)
	case lag > decide.MaxPlannedLag:
		return fmt.Errorf("node %s is %d MB behind %s: wait until it has caught up",
			s.Name(to), lag>>20, s.Name(holder))
	case holder != to:
		return pl.checkCandidateReplay(ctx, s.Nodes[to], from.LSN)
	}
	return nil
}

// checkCandidateReplay returns an error unless the switchover candidate n soon replays the WAL up to targetLSN. The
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

// checkReportedReplay returns an error unless the candidate soon replays the WAL up to the LSN in the primary's last
// keepalive. A dry run and a refused switchover use it instead of checkpointBoth, because they must not cause
// checkpoints.
func (pl Planner) checkReportedReplay(ctx context.Context, s *fsm.State, g fsm.Group, to fsm.NodeID) error {
	l := pl.Env.Leading.Load()
	if l == nil {
		return env.ErrNotLeader
	}
	// A new Raft leader may have no keepalive yet. The candidate then checks the WAL that it has received.
	last, _ := l.LastKeepalive(g.Lease.Holder)
	ctx, cancel := context.WithTimeout(ctx, 2*receiveTimeout) // A frozen node never answers.
	defer cancel()
	return pl.checkCandidateReplay(ctx, s.Nodes[to], last.Report.Replay)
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
	if err := ops.CheckPreconditions(s, ops.ImmediateOperation(g.ID, fsm.Switchover, q.To)); err != nil {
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
	if err = errlist.Join(err, pl.checkPause(ctx, l.Term(), s, g)); q.Force || ctx.Err() != nil {
		return to, cmp.Or(err, ctx.Err())
	}
	return to, errlist.Join(err, checkSlotsCopied(s.Nodes[to]), pl.checkSlotsProtected(ctx, s, g),
		pl.checkBlockers(ctx, s, g))
}
