package operate

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestRemoveConfirmsAndLeavesSynchronousSet(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "coord\n", "remove", "coord-2")
	require.Equal(t, 1, got.Code, "a mistyped name: %+v", got)
	require.Empty(t, f.Submitted, "a mistyped name")
	require.Contains(t, got.Err, "nothing was changed", "a mistyped name")
	// The primary removes coord-2 from the synchronous set once coord-2 is tagged.
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		if clitest.Is[fsm.NodeTagsSet](r) && *r.(fsm.NodeTagsSet).NoSync {
			f.EditGroup(0, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
		}
		return fsm.Result{OK: true}, nil
	}
	got = clitest.Invoke(t, f, "coord-2\n", "remove", "coord-2")
	if got.Code != 0 || !strings.Contains(got.Out, "removed node coord-2") {
		t.Fatal(got)
	}
	require.Len(t, f.Submitted, 2)
	require.True(t, clitest.Is[fsm.NodeTagsSet](f.Submitted[0]), f.Submitted)
	require.True(t, clitest.Is[fsm.NodeRemove](f.Submitted[1]), f.Submitted)
	require.Equal(t, viewtest.Coord2, f.Submitted[1].(fsm.NodeRemove).Node)
}

func TestRemoveFromAStrictGroup(t *testing.T) {
	f := clitest.NewFake()
	// coord-3 is tagged nosync, so coord-2 is the only possible synchronous standby.
	f.EditGroup(0, func(g *fsm.Group) { g.Strict = true })
	for _, node := range []string{"coord-2", "leave"} {
		args := []string{"remove", node, "--yes"}
		if node == "leave" {
			args = []string{"leave", "--yes"}
		}
		got := clitest.Invoke(t, f, "", args...)
		require.Equal(t, 1, got.Code, "%v: %+v", args, got)
		require.Empty(t, f.Submitted, args)
		require.Contains(t, got.Err, "strict=false", args)
	}
	if got := clitest.Invoke(t, f, "", "remove", "coord-3", "--yes"); got.Code != 0 {
		t.Errorf("removing an asynchronous standby: %+v", got)
	}
}

func TestRemoveFromAStrictGroupCountsNoUnreachableStandby(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) { g.Strict = true })
	other := f.Leader.State.Nodes[viewtest.Coord3]
	other.Tags = fsm.Tags{FailoverPriority: 1}
	f.Leader.State.Nodes[other.ID] = other
	f.Leader.SinceKeepalive[other.ID] = time.Minute
	got := clitest.Invoke(t, f, "", "remove", "coord-2", "--yes")
	require.Contains(t, got.Err, "strict=false")
}

func TestRefusedRemovalRestoresTags(t *testing.T) {
	f := clitest.NewFake()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		if clitest.Is[fsm.NodeRemove](r) {
			return fsm.Result{Reason: "not today"}, nil
		}
		f.EditGroup(0, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
		return fsm.Result{OK: true}, nil
	}
	got := clitest.Invoke(t, f, "", "leave", "--yes")
	if got.Code != 1 || !strings.Contains(got.Err, "leave refused: not today") {
		t.Fatal(got)
	}
	require.Len(t, f.Submitted, 3)
	require.True(t, clitest.Is[fsm.NodeTagsSet](f.Submitted[2]), f.Submitted)
	require.False(t, *f.Submitted[2].(fsm.NodeTagsSet).NoSync, f.Submitted)
}

// TestRemoveAsynchronousStandby checks that a node outside the synchronous set is removed without being tagged first.
func TestRemoveAsynchronousStandby(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "remove", "coord-3", "--yes")
	require.Zero(t, got.Code, got)
	require.Len(t, f.Submitted, 1)
	require.True(t, clitest.Is[fsm.NodeRemove](f.Submitted[0]), f.Submitted)
}

// TestRemoveLeavesAMajority checks that a voter cannot be removed while another of three voters is down.
func TestRemoveLeavesAMajority(t *testing.T) {
	f := clitest.NewFake()
	f.Leader.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{
		viewtest.Coord1: "voter", viewtest.Coord2: "voter",
		viewtest.Work1: "voter",
	}
	f.Leader.SinceKeepalive[viewtest.Work1] = time.Minute
	got := clitest.Invoke(t, f, "", "remove", "--yes", "coord-2")
	require.Equal(t, 1, got.Code, got)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Err, "first start work1-1")
}

// TestRemoveTheLastNode checks that a group's last node is removed only after the group has left the Citus metadata.
func TestRemoveTheLastNode(t *testing.T) {
	f := clitest.NewFake()
	delete(f.Leader.State.Nodes, viewtest.Work1)
	f.EditGroup(1, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	got := clitest.Invoke(t, f, "", "remove", "work1-2", "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Err, "matriarch citus remove-group 1")
	f.EditGroup(1, func(g *fsm.Group) { g.Retired = true })
	got = clitest.Invoke(t, f, "work1-2\n", "remove", "work1-2")
	require.Zero(t, got.Code, got)
	require.Len(t, f.Submitted, 1)
	require.True(t, clitest.Is[fsm.NodeRemove](f.Submitted[0]), f.Submitted)
	require.Contains(t, got.Err, "last node of group 1")
}

func TestRemoveKeepsUnreadSlots(t *testing.T) {
	dropped := clitest.CDCSlot
	dropped.Dropped = true
	physical := fsm.Slot{Name: "cdc", Type: fsm.Physical}
	behind := decide.ObservedSlot{Name: "cdc", Restart: 1000, Confirmed: 1500, Retained: 600}
	for name, tt := range map[string]struct {
		slot    fsm.Slot
		seen    decide.ObservedSlot
		silent  bool
		refusal string
	}{
		"unread": {clitest.CDCSlot, behind, false, "slot cdc of group 1 has unread changes"},
		"all read": {
			clitest.CDCSlot, decide.ObservedSlot{Name: "cdc", Restart: 1000, Confirmed: 1600, Retained: 600}, false, "",
		},
		"dropped": {dropped, behind, false, ""},
		"physical": {
			physical, decide.ObservedSlot{Name: "cdc", Restart: 1000, Retained: 1}, false, "has unread",
		},
		"not reported":     {clitest.CDCSlot, decide.ObservedSlot{Name: "other"}, false, "position is not known"},
		"unreachable node": {clitest.CDCSlot, behind, true, "position is not known"},
	} {
		f := clitest.FakeWithSlot(tt.slot, tt.seen)
		delete(f.Leader.State.Nodes, viewtest.Work1)
		f.EditGroup(1, func(g *fsm.Group) { g.Retired, g.Sync.Sets = true, []fsm.SyncSet{{}} })
		if tt.silent {
			delete(f.Nodes, f.Leader.State.Groups[1].Lease.Holder)
		}
		got := clitest.Invoke(t, f, "", "remove", "work1-2", "--yes")
		refused := tt.refusal != ""
		require.Equal(t, refused, got.Code != 0, "%s: %+v", name, got)
		require.Equal(t, refused, len(f.Submitted) == 0, "%s: %+v", name, f.Submitted)
		require.Contains(t, got.Err, tt.refusal, name)
	}
}

func TestRemoveLeavesNoPasswordsInSilence(t *testing.T) {
	const useTLS, rotate = "matriarch config set postgresql_tls=both", "matriarch password rotate"
	newCluster := func(links fsm.LinkSecurity, isClosed bool) *clitest.Fake {
		f := clitest.NewFake()
		f.Leader.State.Cluster.ActiveProtocol = fsm.Protocol
		f.Leader.State.Cluster.Settings.PostgresTLS = links
		f.Leader.State.Cluster.Settings.ClosedByDefault = isClosed
		return f
	}
	f := newCluster(fsm.LinksOff, false)
	got := clitest.Invoke(t, f, "", "remove", "coord-3", "--yes")
	require.Zero(t, got.Code, got)
	clitest.WantPhrases(t, got.Out, useTLS, rotate)

	for _, f := range []*clitest.Fake{newCluster(fsm.LinksBoth, true), newCluster(fsm.LinksOn, false)} {
		got = clitest.Invoke(t, f, "", "remove", "coord-3", "--yes")
		clitest.WantPhrases(t, got.Out, rotate)
		require.NotContains(t, got.Out, useTLS)
	}
	got = clitest.Invoke(t, newCluster(fsm.LinksOn, true), "", "remove", "coord-3", "--yes")
	require.Equal(t, "removed node coord-3; its data directory is untouched\n", got.Out)
}
