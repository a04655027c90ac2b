package siteops

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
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
		follower, o := leader, Options{To: leader.State.Cluster.Sites.Active}
		follower.Raft.Leads = false
		st, err := CheckSwitchover(t.Context(), &ops.Runner{Client: fixedClient{status: leader}}, follower, o)
		require.NoError(t, err, "after an election")
		require.True(t, st.Raft.Leads, "after an election")
		_, err = CheckSwitchover(t.Context(), &ops.Runner{Client: fixedClient{status: follower}}, follower, o)
		require.Error(t, err, "a cluster without a Raft leader was accepted")
	})
}

func TestMoveToOtherCollationNeedsConsent(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	standby := st.State.Nodes[viewtest.Coord2]
	standby.Site = "b"
	standby.Report.Conditions.Add(fsm.CollationMismatch.With("app", coded.AsFormer("2.36"), "2.41"))
	st.State.Nodes[standby.ID] = standby
	const refusal = "another collation version"
	require.ErrorContains(t, checkMove(st, Options{To: "b"}), refusal)
	require.NotContains(t, fmt.Sprint(checkMove(st, Options{To: "b", AcceptUnfitHost: true})), refusal)
}
