package env

import (
	"context"

	"matriarch/consensus"
	"matriarch/fsm"
)

// Leadership is one term as internal/leader needs it.
type Leadership struct{ consensus.Leadership }

// Term rises for the life of the databases that it is written into: a restored control plane counts Raft's terms from the beginning, in
// another incarnation. The first incarnation's are Raft's own.
func (l Leadership) Term() uint64 {
	return provenTerm(l.State().Cluster.Incarnation, l.Leadership.Term)
}

func provenTerm(incarnation, term uint64) uint64 { return (max(incarnation, 1)-1)<<40 | term }

func (l Leadership) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	return l.Propose(ctx, c)
}
