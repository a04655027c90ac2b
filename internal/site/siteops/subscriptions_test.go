package siteops

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/test/harness/rpctest"
	"matriarch/transport/rpc"
)

// subscriptionClient answers site.HasSubscriptions according to the node's name.
type subscriptionClient struct{ ops.Client }

func (subscriptionClient) Send(_ context.Context, n fsm.Node, _ *rpc.Method, _, resp any) error {
	if n.Name == "silent" {
		return errors.New("no answer")
	}
	return rpctest.Answer(resp, n.Name == "subscriber", nil)
}

func TestCheckNoSubscriptions(t *testing.T) {
	s := fsm.NewState()
	check := func(name string) error {
		candidates := []fsm.Node{{ID: "a", Name: "plain"}, {ID: "b", Name: name}}
		return CheckNoSubscriptions(t.Context(), &ops.Runner{Client: subscriptionClient{}}, s, candidates)
	}
	require.NoError(t, check("other"))
	require.ErrorContains(t, check("subscriber"), "the subscriptions of subscriber,")
	require.ErrorContains(t, check("silent"), "--run-subscriptions")

	s.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	require.NoError(t, check("silent"), "the primary has recorded no subscription")
	s.Groups[0] = fsm.Group{Host: fsm.HostNeeds{Needs: []fsm.HostNeed{{Kind: fsm.NeedPublisher}}}}
	require.ErrorContains(t, check("silent"), "the subscriptions of silent,")
	require.NoError(t, check("other"), "an answer is newer than the record")
}
