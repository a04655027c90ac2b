package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// twoOldGroups returns a state in which the primaries a and c have the streaming standbys b and d.
func twoOldGroups() *State {
	s := NewState()
	s.Cluster = Cluster{ID: "c1", Incarnation: 1, Settings: Settings{Citus: true}}
	for id, members := range map[GroupID][2]NodeID{0: {"a", "b"}, 1: {"c", "d"}} {
		s.Groups[id] = Group{
			ID: id, SystemID: "old", Epoch: ep(1), LastHolder: members[0], AutoFailoverOff: true,
			Lease:  Lease{Holder: members[0], Epoch: ep(1)},
			Sync:   SyncState{Sets: []SyncSet{NewSyncSet(1, members[1])}, Confirmed: ep(1)},
			Grants: []Grant{{Epoch: ep(1), Holder: members[0], Timeline: 5}},
		}
		for _, member := range members {
			n := node(string(member), id)
			n.Report = Report{State: StateStreaming, Epoch: ep(1), PGVersion: 150004}
			s.Nodes[member] = n
		}
	}
	return s
}

func beginUpgrade(id string, to int) Command {
	return UpgradeBegin{ID: id, To: to}
}

func advanceUpgrade(id string, phase UpgradePhase, g GroupID) Command {
	return UpgradeAdvance{ID: id, Phase: phase, Group: g, Target: NewCluster{SystemID: "new-" + id}}
}

var (
	upgradePausing = []Command{
		beginUpgrade("u", 17), advanceUpgrade("u", UpgradePreparing, 0), advanceUpgrade("u", UpgradePreparing, 1),
	}
	upgradeStopping = seq(upgradePausing, advanceUpgrade("u", UpgradePausing, 0),
		Release{Group: 0, Epoch: ep(1), Timeline: 5, LSN: 900}, advanceUpgrade("u", UpgradeStopping, 0))
	upgradeConverting = seq(upgradeStopping, Release{Group: 1, Epoch: ep(1), Timeline: 5, LSN: 900},
		advanceUpgrade("u", UpgradeStopping, 1), advanceUpgrade("u", UpgradeConverting, 0))
	upgradeFinal = seq(upgradeConverting, advanceUpgrade("u", UpgradeConverting, 1))
)

func TestMajorUpgradePhases(t *testing.T) {
	wasOpen := seq(upgradeFinal, grantTo("a", 2), Promoted{Epoch: ep(3), Timeline: 6, Parent: 1},
		confirmSync(3, SyncSet{}))
	convert := UpgradeBegin{ID: "v", Standby: "b"}
	for name, tc := range map[string]struct {
		commands []Command
		phase    UpgradePhase
		refusal  string
	}{
		"same version":        {[]Command{beginUpgrade("u", 15)}, "", "already runs"},
		"ID with a path":      {[]Command{beginUpgrade("../u", 17)}, "", "invalid"},
		"change of a setting": {seq(upgradePausing, setGroup("strict", "true")), UpgradePausing, "in progress"},
		"election before the stop": {
			seq(upgradePausing, Expire{0, ep(1)}, grantTo("b", 1), advanceUpgrade("u", UpgradePausing, 0)),
			UpgradeAborted, "",
		},
		"election after the stop": {seq(upgradeStopping, grantTo("b", 1)), UpgradeStopping, "in progress"},
		"unclean stop": {
			seq(upgradeStopping, Expire{1, ep(1)}, advanceUpgrade("u", UpgradeStopping, 1)), UpgradeAborted, "",
		},
		"report after an abort": {
			seq(upgradeConverting, UpgradeFail{ID: "u"}, advanceUpgrade("u", UpgradeConverting, 1)),
			UpgradeAborted, "not in phase",
		},
		"late abort":               {seq(upgradeFinal, UpgradeFail{ID: "u"}), UpgradeAnalyzing, "is final"},
		"standby before any write": {seq(upgradeFinal, convert), UpgradePreparing, ""},
		"standby with a primary":   {seq(wasOpen, convert), UpgradeAnalyzing, "holds the lease"},
		"standby after writes":     {seq(wasOpen, Expire{0, ep(3)}, convert), UpgradeAnalyzing, "--accept-data-loss"},
		"primary returns before the standby stops": {
			seq(upgradeFinal, convert, grantTo("a", 2), advanceUpgrade("v", UpgradePreparing, 0)), UpgradeAborted, "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, res := applyAll(t, twoOldGroups(), tc.commands...)
			if res.OK != (tc.refusal == "") || !strings.Contains(res.Reason, tc.refusal) {
				t.Errorf("result %+v, want the refusal %q", res, tc.refusal)
			}
			if got := s.Cluster.Upgrade.Phase; got != tc.phase {
				t.Errorf("phase %q, want %q", got, tc.phase)
			}
		})
	}
}

func TestGroupsShareTheOutcomeOfAnUpgrade(t *testing.T) {
	aborted, _ := applyAll(t, twoOldGroups(), seq(upgradeConverting, UpgradeFail{ID: "u"})...)
	final, _ := applyAll(t, twoOldGroups(), upgradeFinal...)
	for id := range final.Groups {
		g := aborted.Groups[id]
		require.Equal(t, "old", g.SystemID, "after the abort: %+v", g)
		require.NotNil(t, g.Op, "after the abort")
		require.Equal(t, Failover, g.Op.Kind, "after the abort")
		g = final.Groups[id]
		require.Equal(t, "new-u", g.SystemID, "after the upgrade: %+v", g)
		require.EqualValues(t, 5, g.Former.Timeline, "after the upgrade")
		require.Zero(t, g.Sync.Target().K, "after the upgrade")
		if got, want := final.RepositoryName(id), "pg17-u-"+aborted.RepositoryName(id); got != want {
			t.Errorf("the name in the repository is %s, want %s", got, want)
		}
	}
}

func TestUpgradedGroupOfThreeDoesNotCommitAlone(t *testing.T) {
	for protocol, want := range map[int]int{3: 0, 4: 1} {
		s := twoOldGroups()
		s.Cluster.ActiveProtocol = protocol
		s.Nodes["e"] = node("e", 0)
		for id, n := range s.Nodes {
			n.Report.Flushed.LSN = 900
			s.Nodes[id] = n
		}
		s, _ = applyAll(t, s, upgradeFinal...)
		require.Equal(t, want, s.MinStandbys(s.Groups[0], "a"), "protocol %d", protocol)
		require.Equal(t, want == 1, s.Groups[0].Former.MayRelink, "protocol %d", protocol)
		require.Zero(t, s.MinStandbys(s.Groups[1], "c"), "a pair")
	}
}

func TestEveryGroupCollectsStatistics(t *testing.T) {
	first := advanceUpgrade("u", UpgradeAnalyzing, 0)
	failure := UpgradeFail{ID: "u", InAnalyze: true, Group: 1, Reason: Quote("out of memory")}
	for name, tc := range map[string]struct {
		protocol int
		reports  []Command
		want     UpgradePhase
	}{
		"protocol 1":       {1, []Command{first}, UpgradeFinished},
		"one group":        {2, []Command{first, first}, UpgradeAnalyzing},
		"one group fails":  {2, []Command{failure}, UpgradeAnalyzing},
		"both groups":      {2, []Command{advanceUpgrade("u", UpgradeAnalyzing, 1), first}, UpgradeFinished},
		"the second fails": {2, []Command{first, failure}, UpgradeFinished},
	} {
		s := twoOldGroups()
		s.Cluster.ActiveProtocol = tc.protocol
		s, _ = applyAll(t, s, seq(upgradeFinal, tc.reports...)...)
		if s.Cluster.Upgrade.Phase != tc.want {
			t.Errorf("%s: phase %q, want %q", name, s.Cluster.Upgrade.Phase, tc.want)
		}
	}
}

func TestOnlyNewStandbyEndsTheWaitForAClone(t *testing.T) {
	s := twoOldGroups()
	s.Cluster.ActiveProtocol = 2
	s, _ = applyAll(t, s, upgradeFinal...)
	s, _ = applyAll(t, s, Tick{Reports: map[NodeID]Report{
		"b": {State: StateStreaming, Epoch: ep(1)}, "d": {State: StateStreaming, Epoch: s.Groups[1].Epoch},
	}})
	if !s.Groups[0].Former.AwaitsFirstStandby || s.Groups[1].Former.AwaitsFirstStandby {
		t.Errorf("got %+v and %+v, want only group 0 to wait", s.Groups[0].Former, s.Groups[1].Former)
	}
}

func TestOnlyOneStandbyGivesUpItsOldData(t *testing.T) {
	s := twoOldGroups()
	s.Cluster.ActiveProtocol = relinkProtocol
	s.Nodes["e"] = node("e", 0)
	s, _ = applyAll(t, s, seq(upgradeFinal, UpgradeClaim{Node: "b"})...)
	streams := Tick{Reports: map[NodeID]Report{"b": {State: StateStreaming, Epoch: s.Groups[0].Epoch}}}
	for name, tc := range map[string]struct {
		commands []Command
		want     bool
	}{
		"the same standby":  {[]Command{UpgradeClaim{Node: "b"}}, true},
		"another standby":   {[]Command{UpgradeClaim{Node: "e"}}, false},
		"another group":     {[]Command{UpgradeClaim{Node: "d"}}, true},
		"an unknown node":   {[]Command{UpgradeClaim{Node: "x"}}, false},
		"the first streams": {[]Command{streams, UpgradeClaim{Node: "e"}, UpgradeClaim{Node: "b"}}, true},
	} {
		if _, res := applyAll(t, s, tc.commands...); res.OK != tc.want {
			t.Errorf("%s: got %+v, want OK to be %t", name, res, tc.want)
		}
	}
}
