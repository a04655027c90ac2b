package switchover

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/util/errlist"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func TestCheckTellsStoppingPrimaryThatNoStandbyRemains(t *testing.T) {
	s := fsm.NewState()
	g := fsm.Group{Op: &fsm.Operation{Kind: fsm.Switchover, By: fsm.Author{Kind: fsm.AuthorNodeStop}}}
	_, err := Planner{Env: &env.Env{}}.Check(t.Context(), 1, s, g)
	if r, _ := errors.AsType[refusal](err); r.Code != fsm.ReasonNoSuccessor.Code() {
		t.Errorf("got %v", err)
	}
}

// The test uses a restart, which has the checks of a switchover except the choice of a candidate. That choice would
// need a Raft leader.
func TestCheckListsFailuresOfServersAndOfCitus(t *testing.T) {
	s := viewtest.State()
	for id, n := range s.Nodes {
		if n.Postgres != "" {
			n.Postgres = "127.0.0.1:" + string('1'+rune(n.Group)) // No server listens on these ports.
			s.Nodes[id] = n
		}
	}
	g := s.Groups[1]
	g.Op = &fsm.Operation{Kind: fsm.Restart, Force: true}
	pool := citus.NewPool(metadata.Config{User: "postgres", Password: func() string { return "" }})
	defer pool.Close()
	// The router has no handlers, so the checkpoint fails.
	pl := Planner{Env: &env.Env{Router: rpc.NewRouter(g.Lease.Holder, nil, nil)}, Citus: pool}

	_, err := pl.Check(t.Context(), 1, s, g)
	got := errlist.Split(err)
	require.Len(t, got, 2)
	require.ErrorContains(t, got[0], "checkpoint")
	require.ErrorContains(t, got[1], "database "+s.Cluster.Settings.Databases[0])
}
