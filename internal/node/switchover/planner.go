package switchover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/node/env"
	"matriarch/internal/peer"
	"matriarch/internal/view"
	"matriarch/rpc"
)

// Planner implements leader.Planner on the nodes and the Citus metadata.
type Planner struct {
	*env.Env
	Citus *citus.Pool // nil without Citus
}

// Check implements leader.Planner.
func (p Planner) Check(ctx context.Context, term uint64, s *fsm.State, g fsm.Group) (fsm.NodeID, error) {
	if g.Op.WaitMoves > 0 && p.Citus != nil {
		if err := p.awaitMoves(ctx, g); err != nil {
			return "", err
		}
		s = p.State()
		g = s.Groups[g.ID]
		if g.Op == nil {
			return "", errors.New("it was given up while shards moved")
		}
	}
	to := g.Lease.Holder
	if g.Op.Kind == fsm.Switchover {
		var err error
		if to, err = p.fit(ctx, s, g, g.Op.To); err != nil {
			return "", err
		}
		if err := slotsStay(s.Nodes[to]); err != nil && !g.Op.Force && !g.Op.Sick {
			return "", err
		}
	}
	if err := p.writeOut(ctx, s, g.Lease.Holder, to); err != nil {
		return "", err
	}
	return to, p.checkPause(ctx, term, s, g)
}

// slotsStay refuses a candidate that would cost consumers their slots.
func slotsStay(to fsm.Node) error {
	if decide.MissesSlotCopies(to) {
		why := view.Describe(to.Report.Conditions.Find(fsm.SlotCopiesMissing))
		return fmt.Errorf("%s: %s; it is copied once its consumer has moved on; --force goes without", to.Name, why)
	}
	return nil
}

// fitLimit is how long a check waits for members that were not heard of lately, or have yet to report that they follow a new primary.
const fitLimit = 3 * time.Second

// fit chooses the candidate, the one asked for if any.
func (p Planner) fit(ctx context.Context, s *fsm.State, g fsm.Group, asked fsm.NodeID) (fsm.NodeID, error) {
	choose := decide.FitToSwitch
	if g.Op != nil && g.Op.Sick { // the leader's rule has chosen, and would choose the same again
		choose = decide.Fit
	}
	for end := time.Now().Add(fitLimit); ; {
		heard := p.LastSeen(s)
		to, err := choose(s, g, asked, heard)
		soon := false
		for _, m := range s.Members(g.ID) {
			ago, ok := heard[m.ID]
			quiet := !ok || ago >= decide.AliveWithin && ago < fitLimit+decide.AliveWithin
			soon = soon || quiet || g.Sync.Target().Has(m.ID) && m.Report.Epoch != g.Epoch
		}
		if err == nil || !soon || time.Now().After(end) {
			return to, err
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
		s = p.State()
		g = s.Groups[g.ID]
	}
}

// writeOut has the holder and the candidate write their dirty pages, so that neither stopping nor promoting has much left to write,
// and compares their positions.
func (p Planner) writeOut(ctx context.Context, s *fsm.State, holder, to fsm.NodeID) error {
	var from, cand peer.Position
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go p.whileHeard(ctx, cancel, s, holder, to)
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() (err error) { from, err = p.prepare(gctx, s.Nodes[holder]); return err })
	g.Go(func() (err error) { cand, err = p.prepare(gctx, s.Nodes[to]); return err })
	if err := g.Wait(); err != nil {
		if silent, ok := errors.AsType[silentError](context.Cause(ctx)); ok {
			return silent
		}
		return err
	}
	switch lag := int64(from.LSN) - int64(cand.LSN); {
	case from.Standby:
		return fmt.Errorf("%s is not writable", s.Name(holder))
	case holder != to && !cand.Streaming:
		return fmt.Errorf("%s does not stream", s.Name(to))
	case cand.Replay != "":
		return fmt.Errorf("%s has not replayed what it received: %s", s.Name(to), cand.Replay)
	case lag > decide.MaxPlannedLag:
		return fmt.Errorf("%s is %d MB behind %s: wait until it has caught up", s.Name(to), lag>>20, s.Name(holder))
	case holder != to:
		return p.follows(ctx, s.Nodes[to], from.LSN)
	}
	return nil
}

// follows refuses a candidate that does not get to a position of its primary. A walreceiver that hangs still looks as if it streams.
func (p Planner) follows(ctx context.Context, n fsm.Node, to fsm.LSN) error {
	switch why, err := peer.WaitReplay.Send(ctx, p.Router, n, to); {
	case err != nil:
		return fmt.Errorf("%s does not answer: %w", n.Name, err)
	case why != "":
		return fmt.Errorf("%s %s", n.Name, why)
	}
	return nil
}

// silentLimit is how long a node that works for a planned change may send no keepalive. A checkpoint may take minutes; its agent speaks meanwhile.
const silentLimit = 5 * decide.AliveWithin

type silentError struct{ name string }

func (e silentError) Error() string {
	return fmt.Sprintf("%s has sent nothing for %s", e.name, silentLimit)
}

// whileHeard cancels ctx as soon as one of the nodes has been silent for too long.
func (p Planner) whileHeard(ctx context.Context, cancel context.CancelCauseFunc, s *fsm.State, nodes ...fsm.NodeID) {
	_ = admin.Poll(ctx, 5*admin.Often, func() (bool, error) {
		heard := p.LastSeen(s)
		for _, id := range nodes {
			if ago, known := heard[id]; known && ago > silentLimit {
				cancel(silentError{s.Name(id)})
				return true, nil
			}
		}
		return false, nil
	})
}

func (p Planner) prepare(ctx context.Context, n fsm.Node) (peer.Position, error) {
	at, err := peer.Checkpoint.Send(ctx, p.Router, n, rpc.None{})
	if err != nil {
		return at, fmt.Errorf("have %s write its dirty pages out: %w; if it is just restarting, try again in a few seconds", n.Name, err)
	}
	return at, nil
}

// WaitOpen waits until the group's primary lets clients in: its state says so a moment earlier.
func (n Planner) WaitOpen(ctx context.Context, s *fsm.State, g fsm.GroupID) error {
	p, ok := s.Primary(g)
	if !ok {
		return fmt.Errorf("group %d has no open primary", g)
	}
	_, err := peer.WaitOpen.Send(ctx, n.Router, p, s.Groups[g].Epoch)
	return err
}

// checkLimit bounds the look that a dry run takes.
const checkLimit = time.Minute

// DryRun names the node that a switchover would make primary, and changes nothing.
func (n Planner) DryRun(ctx context.Context, q admin.SwitchQuestion) (fsm.NodeID, error) {
	l := n.Leading.Load()
	if l == nil {
		return "", env.ErrNotLeader
	}
	s := n.State()
	g, ok := s.Groups[q.Group]
	switch {
	case !ok:
		return "", fmt.Errorf("group %d is not known", q.Group)
	case !g.Opened():
		return "", fmt.Errorf("group %d has no open primary", q.Group)
	case g.Op != nil:
		return "", fmt.Errorf("a %s asked for by %s is under way", g.Op.Kind, g.Op.By)
	case g.Maintenance != nil:
		return "", fmt.Errorf("group %d is under maintenance: end it first (matriarch maintenance end --group %d)", q.Group, q.Group)
	}
	to, err := n.fit(ctx, s, g, q.To)
	switch {
	case n.Leading.Load() != l: // a node that does not lead hears no keepalives
		return "", env.ErrNotLeader
	case err != nil:
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, checkLimit)
	defer cancel()
	if last, heard := l.Live(g.Lease.Holder); heard {
		wait, cancel := context.WithTimeout(ctx, 2*receiveLimit) // a frozen node never answers
		defer cancel()
		if err := n.follows(wait, s.Nodes[to], last.Report.Replay); err != nil {
			return "", err
		}
	}
	if err := n.checkPause(ctx, l.Term(), s, g); err != nil || q.Force {
		return to, err
	}
	return to, errors.Join(slotsStay(s.Nodes[to]), n.inTheWay(ctx, s, g))
}
