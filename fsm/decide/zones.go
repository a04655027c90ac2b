package decide

import (
	"slices"

	"matriarch/fsm"
)

// InPrimaryZone reports whether a standby is a second choice as synchronous standby because it is in the primary's
// zone. The result is false unless synchronous_zone_preference prefers other zones. A standby without a zone counts as
// being in the primary's zone.
func InPrimaryZone(s *fsm.State, primary fsm.NodeID, standby fsm.Node) bool {
	zone := s.Nodes[primary].Zone
	return s.Cluster.Settings.SyncZone == ZoneOther && zone != "" && (standby.Zone == zone || standby.Zone == "")
}

// ZoneRiskCause says why the loss of a zone would leave a group without a primary.
type ZoneRiskCause int

// These are the causes.
const (
	ZoneHasRaftQuorum   ZoneRiskCause = iota // The Raft voters outside the zone are no majority.
	ZoneHasAllEligible                       // No member outside the primary's zone may be promoted.
	ZoneHasSyncStandbys                      // The standbys in the primary's zone can acknowledge a commit alone.
)

// ZoneRisk is a zone whose loss would leave a group without a primary.
type ZoneRisk struct {
	Zone  string
	Group fsm.GroupID // Group is fsm.NoGroup if the risk affects every group.
	Cause ZoneRiskCause
}

// ZoneRisks returns the zones whose loss would leave a group without a primary, given the current Raft voters,
// primaries and synchronous standby sets. It returns nil for a cluster with fewer than two named zones, which is not
// meant to survive the loss of a zone.
func ZoneRisks(s *fsm.State, voters []fsm.NodeID) (risks []ZoneRisk) {
	var zones []string
	for _, n := range s.Nodes {
		if n.Zone != "" && !s.IsPassive(n) && !slices.Contains(zones, n.Zone) {
			zones = append(zones, n.Zone)
		}
	}
	if len(zones) < 2 {
		return nil
	}
	slices.Sort(zones)
	for _, zone := range zones {
		outside := slices.DeleteFunc(slices.Clone(voters), func(id fsm.NodeID) bool { return s.Nodes[id].Zone == zone })
		if len(voters) > 0 && len(outside) <= len(voters)/2 {
			risks = append(risks, ZoneRisk{Zone: zone, Group: fsm.NoGroup, Cause: ZoneHasRaftQuorum})
		}
	}
	for _, id := range s.GroupIDs() {
		if risk, found := primaryZoneRisk(s, s.Groups[id]); found {
			risks = append(risks, risk)
		}
	}
	return risks
}

// primaryZoneRisk reports whether the loss of the primary's zone would leave the group unable to elect a primary, and
// returns that risk.
func primaryZoneRisk(s *fsm.State, g fsm.Group) (ZoneRisk, bool) {
	primary, open := s.Primary(g.ID)
	if !open || g.Retired || primary.Zone == "" {
		return ZoneRisk{}, false
	}
	var survivors []fsm.NodeID
	eligible := false
	for _, n := range s.Members(g.ID) {
		if n.Zone != primary.Zone {
			survivors = append(survivors, n.ID)
			eligible = eligible || !s.EffectiveTags(n).NoFailover
		}
	}
	risk := ZoneRisk{Zone: primary.Zone, Group: g.ID, Cause: ZoneHasAllEligible}
	if !eligible {
		return risk, true
	}
	// A group without synchronous standbys is asynchronous, or is reported as degraded.
	pair := g.Sync.Target()
	risk.Cause = ZoneHasSyncStandbys
	return risk, pair.K > 0 && !intersectsEveryQuorum(pair, survivors)
}
