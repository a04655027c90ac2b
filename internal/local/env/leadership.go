package env

import (
	"context"

	"matriarch/consensus"
	"matriarch/fsm"
)

// Leadership is one term of this node as the Raft leader, with the methods that internal/leader needs.
type Leadership struct{ consensus.Leadership }

// Term returns the fencing token of this Raft leader, a number that is higher than that of every earlier leader. The
// leader marks its work in the databases with the token. The token equals the Raft term until the cluster's first
// disaster recovery. A recovery restarts the Raft terms, but the token keeps increasing.
func (l Leadership) Term() uint64 {
	return fencingTerm(l.State().Cluster.Incarnation, l.Leadership.Term)
}

func fencingTerm(incarnation, term uint64) uint64 { return (max(incarnation, 1)-1)<<40 | term }

// Submit proposes a Raft command. It fails if this term has ended.
func (l Leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}
