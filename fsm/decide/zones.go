package decide

import (
	"slices"

	"matriarch/fsm"
)

// InPrimaryZone reports whether the setting synchronous_zone_preference ranks a standby behind those in other zones.
// A standby without a zone is not known to be elsewhere, so it counts as being in the primary's zone.
func InPrimaryZone(s *fsm.State, primary fsm.NodeID, standby fsm.Node) bool {
	zone := s.Nodes[primary].Zone
	return s.Cluster.Settings.SyncZone == ZoneOther && zone != "" && (standby.Zone == zone || standby.Zone == "")
}

// ZoneRiskCause says why the loss of a zone would leave a group without a primary.
type ZoneRiskCause int

// The causes.
const (
	ZoneHasRaftQuorum   ZoneRiskCause = iota // the voters outside the zone are no majority; this concerns all groups
	ZoneHasAllEligible                       // no member outside the primary's zone may be promoted
	ZoneHasSyncStandbys                      // standbys in the primary's zone are enough to acknowledge a commit
)

// ZoneRisk is a zone whose loss would leave a group without a primary.
type ZoneRisk struct {
	Zone  string
	Group fsm.GroupID // fsm.NoGroup: every group
	Cause ZoneRiskCause
}

// ZoneRisks lists the risks under the current voters, primaries and synchronous sets. A cluster with fewer than two
// named zones has none, because it was not laid out to survive the loss of one.
func ZoneRisks(s *fsm.State, voters []fsm.NodeID) (risks []ZoneRisk) {
	var zones []string
	for _, n := range s.Nodes {
		if n.Zone != "" && !slices.Contains(zones, n.Zone) {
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

// primaryZoneRisk checks whether the members outside the primary's zone could elect a primary.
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
			eligible = eligible || !n.Tags.ForbidPromotion()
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
