package admin_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

func TestDecodeCommand(t *testing.T) {
	want := fsm.Command(fsm.GroupSet{Group: 1})
	env, _ := fsm.Wrap(want)
	cmd, err := admin.Submit.Command(env)
	require.NoError(t, err)
	require.True(t, cmp.Equal(want, cmd), cmd)
	for name, bad := range map[string]fsm.Envelope{
		"none":    {},
		"unknown": {Type: "future", Body: env.Body},
		"newer":   {V: fsm.Protocol + 1, Type: env.Type, Body: env.Body},
	} {
		cmd, err := admin.Submit.Command(bad)
		require.Error(t, err, "%s: %v", name, cmd)
	}
}

// TestFailoverReplacesStuckOperation checks that an operator's failover replaces a running operation only if that
// operation has left the group without a primary.
func TestFailoverReplacesStuckOperation(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	require.NoError(t, err)
	for name, tc := range map[string]struct {
		kind        fsm.OperationKind
		phase       fsm.OperationPhase
		leaseIsFree bool
		want        string // the ID of the group's operation afterwards
	}{
		"a restart whose host died":         {fsm.Restart, fsm.Promote, true, "new"},
		"a switchover whose candidate died": {fsm.Switchover, fsm.Promote, true, "new"},
		"a failover to an unreachable node": {fsm.Failover, "", true, "new"},
		"a switchover in its check phase":   {fsm.Switchover, fsm.Check, false, "old"},
		"a failover that is itself refused": {fsm.Switchover, fsm.Promote, true, "old"},
		"a primary that is stopping":        {fsm.Restart, fsm.Demote, false, "old"},
	} {
		t.Run(name, func(t *testing.T) {
			n := &fakeNode{st: viewtest.Status(viewtest.Coord1), appliesCommands: true}
			g := n.st.State.Groups[0]
			g.Op = &fsm.Operation{
				ID: "old", Kind: tc.kind, Phase: tc.phase, From: viewtest.Coord1, To: viewtest.Coord1,
				Epoch: g.Epoch, By: fsm.UserAuthor("ann"),
			}
			if tc.leaseIsFree {
				g.Lease = fsm.Lease{}
			}
			n.st.State.Groups[0] = g
			local := newHostConfig(t, ca, "n1")
			peers := []statedir.Peer{{
				ID:   viewtest.Coord1,
				Addr: serveNode(t, newHostConfig(t, ca, viewtest.Coord1), n),
			}}
			require.NoError(t, statedir.Dir(local.StateDir).SavePeers(peers))
			cl, err := admin.Open(local)
			require.NoError(t, err)
			defer cl.Close()
			failover := fsm.Operation{ID: "new", Kind: fsm.Failover, To: viewtest.Coord2, By: fsm.UserAuthor("bob")}
			if tc.leaseIsFree && tc.want == "old" {
				failover.To = "unknown"
			}
			res, err := cl.Submit(t.Context(), fsm.OperationPut{Operation: failover})
			require.NoError(t, err)
			require.Equal(t, tc.want == "new", res.OK, res)
			op := n.st.State.Groups[0].Op
			require.NotNil(t, op)
			require.Equal(t, tc.want, op.ID)
		})
	}
}
