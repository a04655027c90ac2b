package siteops

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/internal/ops"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// fixedClient always returns the same status.
type fixedClient struct {
	ops.Client
	status view.Status
}

func (c fixedClient) Cluster(context.Context) (view.Status, error) { return c.status, nil }

func TestCheckSwitchoverOutlastsChangeOfRaftLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := viewtest.Status(viewtest.Coord1)
		follower, site := leader, leader.State.Cluster.Sites.Active
		follower.Raft.Leads = false
		st, err := CheckSwitchover(t.Context(), &ops.Runner{Client: fixedClient{status: leader}}, follower, site)
		require.NoError(t, err, "after an election")
		require.True(t, st.Raft.Leads, "after an election")
		_, err = CheckSwitchover(t.Context(), &ops.Runner{Client: fixedClient{status: follower}}, follower, site)
		require.Error(t, err, "a cluster without a Raft leader was accepted")
	})
}
