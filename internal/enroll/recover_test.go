package enroll

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// runningNodes answers each call with the status of its destination. All other nodes are down.
type runningNodes map[fsm.NodeID]view.Status

func (r runningNodes) Send(_ context.Context, to fsm.Node, _ *rpc.Method, _, resp any) error {
	if st, isRunning := r[to.ID]; isRunning {
		return rpctest.Answer(resp, st, nil)
	}
	return errors.New("the node is down")
}

func TestRecoverNeedsNewestLog(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	nodes := runningNodes{
		viewtest.Coord1: {Raft: view.Raft{LastTerm: 3, LastIndex: 50}},
		viewtest.Work1:  {Raft: view.Raft{LastTerm: 2, LastIndex: 90}},
	}
	check := func(term, index uint64) error {
		return checkLogIsNewest(t.Context(), nodes, s, viewtest.Coord2, term, index)
	}
	require.NoError(t, check(3, 50))
	require.NoError(t, check(4, 10))
	require.ErrorContains(t, check(3, 49), "node coord-1 has a newer Raft log (term 3, index 50)")
	require.ErrorContains(t, check(2, 80), "node coord-1 has a newer Raft log")

	remote := s.Nodes[viewtest.Coord1]
	remote.Site = "elsewhere"
	s.Nodes[remote.ID] = remote
	require.NoError(t, check(3, 50))
	require.ErrorContains(t, check(3, 49), "coord-1 is an arbiter or at another site")
	nodes[viewtest.Work1] = nodes[viewtest.Coord1]
	require.ErrorContains(t, check(3, 49), "stop matriarch on "+s.Name(viewtest.Work1), "it has the same log")
}
