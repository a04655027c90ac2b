package admin_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/identity"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

func TestDecodeCommand(t *testing.T) {
	want := fsm.Command(fsm.GroupSet{Group: 1})
	env, _ := fsm.Wrap(want)
	if cmd, err := admin.Submit.Command(env); err != nil || !cmp.Equal(want, cmd) {
		t.Errorf("got %+v and %v", cmd, err)
	}
	for name, bad := range map[string]fsm.Envelope{
		"none":    {},
		"unknown": {Type: "future", Body: env.Body},
		"newer":   {V: fsm.Protocol + 1, Type: env.Type, Body: env.Body},
	} {
		if cmd, err := admin.Submit.Command(bad); err == nil {
			t.Errorf("%s: %v", name, cmd)
		}
	}
}

// An operator's failover replaces a planned operation only if that operation has left the group without a primary.
func TestFailoverInsists(t *testing.T) {
	ca, err := pki.NewCA(clusterID, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		kind  fsm.OperationKind
		phase fsm.OperationPhase
		free  bool
		want  string // the operation afterwards
	}{
		"a restart whose host died":            {fsm.Restart, fsm.Promote, true, "new"},
		"a switchover whose candidate died":    {fsm.Switchover, fsm.Promote, true, "new"},
		"a failover to a node that never came": {fsm.Failover, "", true, "new"},
		"a switchover that is checked yet":     {fsm.Switchover, fsm.Check, false, "old"},
		"a failover that is itself refused":    {fsm.Switchover, fsm.Promote, true, "old"},
		"a primary that is stopping":           {fsm.Restart, fsm.Demote, false, "old"},
	} {
		t.Run(name, func(t *testing.T) {
			n := &node{st: viewtest.Status(viewtest.Coord1), real: true}
			g := n.st.State.Groups[0]
			g.Op = &fsm.Operation{ID: "old", Kind: tc.kind, Phase: tc.phase, From: viewtest.Coord1, To: viewtest.Coord1, Epoch: g.Epoch, By: fsm.UserAuthor("ann")}
			if tc.free {
				g.Lease = fsm.Lease{}
			}
			n.st.State.Groups[0] = g
			mine := host(t, ca, "n1")
			if err := identity.Dir(mine.StateDir).SavePeers([]identity.Peer{{ID: viewtest.Coord1, Addr: serve(t, host(t, ca, viewtest.Coord1), n)}}); err != nil {
				t.Fatal(err)
			}
			cl, err := admin.Open(mine)
			if err != nil {
				t.Fatal(err)
			}
			defer cl.Close()
			failover := fsm.Operation{ID: "new", Kind: fsm.Failover, To: viewtest.Coord2, By: fsm.UserAuthor("bob")}
			if tc.free && tc.want == "old" {
				failover.To = "unknown"
			}
			res, err := cl.Submit(t.Context(), fsm.OperationPut{Operation: failover})
			if err != nil || res.OK != (tc.want == "new") {
				t.Fatalf("%+v, %v", res, err)
			}
			if op := n.st.State.Groups[0].Op; op == nil || op.ID != tc.want {
				t.Errorf("%+v", op)
			}
		})
	}
}
