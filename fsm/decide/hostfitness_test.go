package decide

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

var (
	otherCollation = fsm.CollationMismatch.With("app", coded.AsFormer("2.36"), "2.41")
	missingLibrary = fsm.HostNeedMissing.With("app (extension vector)", fsm.NeedLibrary, "vector")
)

func withHostFault(fault fsm.Condition, ids ...fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) {
		v.State.Cluster.ActiveProtocol = fsm.Protocol
		for _, id := range ids {
			n := v.State.Nodes[id]
			n.Report.Conditions.Add(fault)
			v.State.Nodes[id] = n
		}
	}
}

func withOtherCollation(ids ...fsm.NodeID) func(*GroupView) {
	return withHostFault(otherCollation, ids...)
}

func withoutLibrary(ids ...fsm.NodeID) func(*GroupView) { return withHostFault(missingLibrary, ids...) }

func copyFailed(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) { v.CopyFailures = map[fsm.NodeID]string{id: "no such file"} }
}

func afterGrace(v *GroupView) { v.QuorumFor = HealthyGrace }

// primaryServedMissorted records that the last primary's host had another collation version.
func primaryServedMissorted(v *GroupView) {
	v.Group.Host.PrimaryFaults = fsm.Conditions{otherCollation}
	v.State.Groups[0] = v.Group
}

func TestHostIsComparedWithThePrimarys(t *testing.T) {
	v := election(held, setRole("a", fsm.RolePrimary), withOtherCollation("b"))
	obstacleOf := func(id fsm.NodeID) fsm.Reason { return HostObstacle(v.State, v.State.Nodes[id]) }
	require.NotZero(t, obstacleOf("b"))
	require.Zero(t, obstacleOf("c"))

	withHostFault(fsm.CollationMismatch.With("app, shop", coded.AsFormer("2.36"), "2.41"), "a")(&v)
	require.Zero(t, obstacleOf("b"), "only the versions count")
	require.Zero(t, obstacleOf("c"), "a switchover returns to the recorded version")

	withoutLibrary("b")(&v)
	require.Contains(t, obstacleOf("b").String(), "extension vector")
	require.False(t, WouldMissort(v.State, v.State.Nodes["b"]))

	newer := fsm.CollationMismatch.With("app", coded.AsFormer("2.36"), "2.42")
	withHostFault(newer, "b")(&v)
	require.Equal(t, newer, WorstHostFault(v.State, v.State.Nodes["b"]))
}

func TestCheckCandidateHost(t *testing.T) {
	s := election(held, setRole("a", fsm.RolePrimary), withOtherCollation("b"), withoutLibrary("c")).State
	for _, candidate := range []fsm.NodeID{"b", "c"} {
		require.ErrorContains(t, CheckCandidateHost(s, fsm.Operation{}, candidate), "--force")
		require.NoError(t, CheckCandidateHost(s, fsm.Operation{Force: true}, candidate))
		require.NoError(t, CheckCandidateHost(s, fsm.Operation{FromUnhealthy: true}, candidate))
	}
	stop := fsm.Operation{By: fsm.Author{Kind: fsm.AuthorNodeStop}}
	require.EqualError(t, CheckCandidateHost(s, stop, "b"), HostObstacle(s, s.Nodes["b"]).String())
	require.NoError(t, CheckCandidateHost(s, stop, "c"))
}

func TestAnswerRevealsUnreportedHostFault(t *testing.T) {
	upgraded := rec("b", 300)
	upgraded.HostFault = otherCollation
	f := groupFacts(election(recruits(upgraded, rec("c", 300))))
	require.Equal(t, fsm.NodeID("c"), f.chooseWinner().Node)
	require.Nil(t, f.planWALCopy())

	f = groupFacts(election(recruits(upgraded, rec("c", 200)), withOtherCollation()))
	require.Nil(t, f.chooseWinner())
	require.Equal(t, &CopyWAL{From: upgraded, To: rec("c", 200)}, f.planWALCopy())
}

func TestWaitingElectionNamesTheCommandForConsent(t *testing.T) {
	p := Cluster(election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b", "c")))
	require.Contains(t, p.Reason.String(), "'matriarch failover --group 0 --candidate n-b'")
}

func TestNoConsentIsNeededDuringAnUpgrade(t *testing.T) {
	v := election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b", "c"), afterGrace)
	v.State.Cluster.ActiveProtocol = 3
	require.IsType(t, GrantLease{}, Cluster(v).Action)
}

func TestCopyOfTaggedStandbysWAL(t *testing.T) {
	v := election(recruits(rec("a", 200), rec("b", 300), rec("c", 200)),
		tag("b", func(tags *fsm.Tags) { tags.NoFailover = true }))
	v.Group.LastHolder, v.Group.Sync.Sets = "lost", []fsm.SyncSet{fsm.NewSyncSet(1, "b")}
	v.Group.Grants[len(v.Group.Grants)-1].Holder = "lost"
	v.State.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	first := groupFacts(v).planWALCopy().To.Node
	v.CopyFailures = map[fsm.NodeID]string{first: "no such file"}
	second := groupFacts(v).planWALCopy().To.Node
	require.NotEqual(t, first, second)
	v.CopyFailures[second] = "no such file"
	require.NotNil(t, groupFacts(v).planWALCopy(), "nothing else can end the election")

	v.State.Cluster.ActiveProtocol = fsm.HostNeedsProtocol - 1
	require.Nil(t, groupFacts(v).planWALCopy())
}
