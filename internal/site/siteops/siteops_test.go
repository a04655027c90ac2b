package siteops

import (
	"context"
	"testing"
	"testing/synctest"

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
		if err != nil || !st.Raft.Leads {
			t.Errorf("after an election: the leader's status: %t, error: %v", st.Raft.Leads, err)
		}
		_, err = CheckSwitchover(t.Context(), &ops.Runner{Client: fixedClient{status: follower}}, follower, site)
		if err == nil {
			t.Error("a cluster without a Raft leader was accepted")
		}
	})
}
