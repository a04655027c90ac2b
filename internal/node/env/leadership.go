package env

import (
	"context"

	"matriarch/consensus"
	"matriarch/fsm"
)

// Leadership is one term of this node as the Raft leader, with the methods that internal/leader needs.
type Leadership struct{ consensus.Leadership }

// Term returns the fencing token that is written into the databases. It increases even across a recovery of the control
// plane, after which Raft counts its terms from the beginning. In the first incarnation it equals Raft's term.
func (l Leadership) Term() uint64 {
	return fencingTerm(l.State().Cluster.Incarnation, l.Leadership.Term)
}

func fencingTerm(incarnation, term uint64) uint64 { return (max(incarnation, 1)-1)<<40 | term }

// Submit proposes a command in this term only.
func (l Leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}
