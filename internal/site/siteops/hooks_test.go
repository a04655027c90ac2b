package siteops

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// hookClient answers site.ListHooks for every node, unless keys is nil.
type hookClient struct {
	ops.Client
	keys []string
}

func (c hookClient) Send(_ context.Context, _ fsm.Node, _ *rpc.Method, _, resp any) error {
	if c.keys == nil {
		return errors.New("no answer")
	}
	return rpctest.Answer(resp, c.keys, nil)
}

func TestCheckNoHooks(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	standby := s.Nodes[viewtest.Coord2]
	standby.Site = "b"
	s.Nodes[standby.ID] = standby
	check := func(keys []string, candidates ...fsm.Node) error {
		return CheckNoHooks(t.Context(), &ops.Runner{Client: hookClient{keys: keys}}, s, candidates)
	}
	require.NoError(t, check([]string{"hooks.fence_command"}, standby))
	require.NoError(t, check(nil), "a node that is down")
	require.ErrorContains(t, check(nil, standby), "--run-hooks", "a candidate with unknown hooks")
	require.ErrorContains(t, check([]string{"hooks.patroni.on_start"}), "the hooks of "+standby.Name)
}
