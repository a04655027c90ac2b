package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newGroupOfThree returns a state in which a is the primary, and commits wait for one of b and c.
func newGroupOfThree(t *testing.T) *State {
	s, res := applyAll(t, NewState(), boot, Join{Node: node("b", 0), Token: "t"})
	require.True(t, res.OK, res.Reason)
	s.Nodes["c"] = node("c", 0)
	s.nodeIndex = &nodeIndex{}
	for id := range s.Nodes {
		editNode(s, id, func(n *Node) { n.Report.Flushed.LSN = 1 })
	}
	g := s.Groups[0]
	g.Epoch = ep(1)
	g.Lease = Lease{Holder: "a", Epoch: ep(1)}
	g.Sync = SyncState{Sets: []SyncSet{NewSyncSet(1, "b", "c")}, Confirmed: ep(1)}
	s.Groups[0] = g
	return s
}

func editNode(s *State, id NodeID, edit func(*Node)) { s.Nodes[id] = with(s.Nodes[id], edit) }

func TestMinStandbys(t *testing.T) {
	ofGroup := func(edit func(*Group)) func(*State) {
		return func(s *State) { s.Groups[0] = with(s.Groups[0], edit) }
	}
	ofC := func(edit func(*Node)) func(*State) { return func(s *State) { editNode(s, "c", edit) } }
	for name, c := range map[string]struct {
		edit func(*State)
		want int
	}{
		"default":                {func(*State) {}, 1},
		"two required":           {ofGroup(func(g *Group) { g.SyncCount = 2 }), 1},
		"two required, strict":   {ofGroup(func(g *Group) { g.SyncCount, g.Strict = 2, true }), 2},
		"overridden":             {ofGroup(func(g *Group) { g.StrictOff = true }), 0},
		"asynchronous":           {ofGroup(func(g *Group) { g.Mode = Off }), 0},
		"restored":               {ofGroup(func(g *Group) { g.Sync.Unknown = true }), 0},
		"before a first standby": {ofGroup(func(g *Group) { g.Sync.Sets = []SyncSet{{}} }), 0},
		"nosync":                 {ofC(func(n *Node) { n.Tags.NoSync = true }), 0},
		"stopped":                {ofC(func(n *Node) { n.Tags.NoSync, n.IsNoSyncForStop = true, true }), 1},
		"first clone":            {ofC(func(n *Node) { n.Report = Report{} }), 0},
		"at the standby site":    {ofC(func(n *Node) { n.Site = "other" }), 0},
		"cascading":              {ofC(func(n *Node) { n.Report.Cascades = true }), 1},
		"delayed":                {ofC(func(n *Node) { n.Report.Delay = "1h" }), 0},
		"unfinished upgrade":     {func(s *State) { s.Cluster.ActiveProtocol = 3 }, 0},
		"undo of a takeover":     {func(s *State) { s.Cluster.Takeover.Stage = TakeoverUndoing }, 0},
	} {
		s := newGroupOfThree(t)
		c.edit(s)
		require.Equal(t, c.want, s.MinStandbys(s.Groups[0], "a"), name)
	}
}

func TestGroupOfThreeCommitsAloneOnlyOnRequest(t *testing.T) {
	alone := SyncPropose{Epoch: ep(1)}
	strict := func(value string) GroupSet { return GroupSet{Values: SettingValues{"strict": value}} }
	_, res := applyAll(t, newGroupOfThree(t), alone)
	require.Contains(t, res.Reason, "at least one must acknowledge")
	_, res = applyAll(t, newGroupOfThree(t), strict("false"), alone)
	require.True(t, res.OK, res.Reason)
	_, res = applyAll(t, newGroupOfThree(t), strict("false"), strict("auto"), alone)
	require.False(t, res.OK)

	degraded, _ := applyAll(t, newGroupOfThree(t), strict("false"), alone)
	require.False(t, degraded.NeedsStandby(degraded.Groups[0]))
	degraded, _ = applyAll(t, degraded, strict("auto"))
	require.True(t, degraded.NeedsStandby(degraded.Groups[0]), "the override was taken back")

	// A node of protocol 3 stores false as the default, and refuses auto.
	s := newGroupOfThree(t)
	s.Cluster.ActiveProtocol = 3
	_, res = applyAll(t, s, strict("auto"))
	require.Contains(t, res.Reason, "upgrade finish")
	res, err := s.Simulate(time.Now(), strict("true"), ConfigChange{Group: new(strict("auto"))})
	require.NoError(t, err)
	require.True(t, res.OK, "the proposer sends false instead: %s", res.Reason)
	s, _ = applyAll(t, s, strict("false"), ProtocolSet{4})
	require.True(t, s.NeedsStandby(s.Groups[0]))
}

func TestFinishedUpgradeStopsCommitsOnOneHost(t *testing.T) {
	s := newGroupOfThree(t)
	s.Cluster.ActiveProtocol = 3
	degraded, res := applyAll(t, s, SyncPropose{Epoch: ep(1)})
	require.True(t, res.OK, res.Reason)
	finished, res := applyAll(t, degraded, ProtocolSet{4})
	require.True(t, res.OK, res.Reason)
	require.True(t, finished.NeedsStandby(finished.Groups[0]))
	require.False(t, degraded.Groups[0].AwaitsStandby, "readers share the previous state")
}
