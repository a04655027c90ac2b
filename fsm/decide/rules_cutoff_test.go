package decide

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// standbysAbsent makes the primary a report that no standby acknowledges its commits.
var standbysAbsent = withFault("a", fsm.StandbysAbsent.Code())

// cutOffFor gives both standbys probes that have failed for the given time, while they reach each other.
func cutOffFor(duration time.Duration) func(*GroupView) {
	return func(v *GroupView) {
		probes(true, true)(v)
		for id, p := range v.Probes {
			p.DeadFor, p.ReachesPeer = duration, true
			v.Probes[id] = p
		}
	}
}

func TestPrimaryIsReplacedOnlyForItsOwnNetwork(t *testing.T) {
	probeOfC := func(p Probe) func(*GroupView) { return func(v *GroupView) { v.Probes["c"] = p } }
	for name, edit := range map[string]func(*GroupView){
		"a pause":                    cutOffFor(2 * time.Second),
		"the port is blocked on all": probeOfC(Probe{Dead: true, DeadFor: time.Minute}),
		"one standby reaches it":     probeOfC(Probe{}),
		"one standby is down":        setRole("c", ""),
		"a pair":                     tag("c", func(t *fsm.Tags) { t.NoSync = true }),
		"no automatic failover":      edit(func(g *fsm.Group) { g.AutoFailoverOff = true }),
		"backing off":                failedOver(99, time.Second),
	} {
		_, isRevoked := Cluster(election(held, standbysAbsent, cutOffFor(time.Minute), edit)).Action.(RevokeLease)
		require.False(t, isRevoked, name)
	}
}

func TestPrimaryThatWasCutOffLosesTheElection(t *testing.T) {
	v := election(recruits(rec("a", 300), rec("b", 200), rec("c", 200)))
	require.EqualValues(t, "a", Cluster(v).Action.(GrantLease).To.Node)
	revoked := fsm.Event{Kind: fsm.EventRevoked, Class: ClassHolderCutOff}
	v.State.History = map[fsm.GroupID][]fsm.HistoryEntry{0: {{Epoch: v.Group.Epoch, Event: revoked}}}
	require.EqualValues(t, "b", Cluster(v).Action.(GrantLease).To.Node)
}

func TestIdlePrimaryIsProbedWhenNoStandbyStreams(t *testing.T) {
	v := election(held)
	v.State.Cluster.ActiveProtocol = fsm.Protocol
	for id, n := range v.State.Nodes {
		n.Report.Flushed.LSN = 1
		v.State.Nodes[id] = n
	}
	require.IsType(t, ProbeHolder{}, Cluster(v).Action)
}

func TestCandidateStandsInForPromotedHolder(t *testing.T) {
	// Node a was a synchronous standby with c, was elected at LSN 200, and no standby has followed it.
	promoted := func(lossAccepted bool) func(*GroupView) {
		return edit(func(g *fsm.Group) {
			g.Epoch = ep(2)
			g.Sync.Sets = []fsm.SyncSet{{K: 1, S: []fsm.NodeID{"a", "c"}}}
			g.Grants = append(slices.Clone(g.Grants), fsm.Grant{
				Epoch: ep(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 200, From: ep(1), ElectedLSN: 200,
				AcceptedLoss: lossAccepted,
			})
		})
	}
	holder := Recruit{Node: "a", Instance: "ia", Timeline: 3, Lineage: ep(2), LSN: 300}
	qualifies := func(lsn fsm.LSN, lossAccepted bool) bool {
		v := election(promoted(lossAccepted), recruits(holder, rec("c", lsn)))
		return groupFacts(v).hasAllCommits(rec("c", lsn))
	}
	require.True(t, qualifies(200, false))
	require.False(t, qualifies(199, false))
	require.False(t, qualifies(200, true))

	v := election(held, promoted(false))
	standbys := []fsm.NodeID{"b", "c"}
	require.False(t, groupFacts(v).canReplaceCutOffHolder(standbys))
	former := v.State.Nodes["b"]
	former.Report.Flushed = fsm.WALPosition{Timeline: 2, Epoch: ep(1), LSN: 100}
	former.Report.Replay = 200
	v.State.Nodes["b"] = former
	require.True(t, groupFacts(v).canReplaceCutOffHolder(standbys))
}
