package plan

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// RackAwaitsStandbys is the noderack of a new worker for which Matriarch, not an operator, has turned shouldhaveshards
// off. Citus does not use that column. The mark is written with the row, so it survives every change of leader.
const RackAwaitsStandbys = "awaits standbys"

// Protection counts the standbys that acknowledge each commit of a worker group.
type Protection struct {
	Configured int // when all members run
	Confirmed  int // now
}

// ProtectionOf returns the protection of a group.
func ProtectionOf(s *fsm.State, id fsm.GroupID) (p Protection) {
	g := s.Groups[id]
	if g.Mode != fsm.Off {
		p.Configured = min(g.RequiredStandbys(), s.CountPossibleSyncStandbys(id, g.LastHolder, ""))
	}
	if g.IsSyncEstablished() {
		p.Confirmed = p.Configured
		for _, set := range append([]fsm.SyncSet{g.Sync.Target()}, g.Sync.Sets...) {
			p.Confirmed = min(p.Confirmed, set.K, len(set.S))
		}
	}
	return p
}

// WillAwaitStandbys reports whether the new group g will take no shards at first, because all other workers have
// standbys. A group that is adopted or restored is registered already, and keeps its setting.
func WillAwaitStandbys(s *fsm.State, g fsm.GroupID) bool {
	others := slices.DeleteFunc(s.ActiveGroups(), func(id fsm.GroupID) bool { return id == 0 || id == g })
	isUnprotected := func(id fsm.GroupID) bool { return ProtectionOf(s, id).Configured == 0 }
	isNew := !s.Cluster.Origin.AwaitsGroup(g)
	return isNew && len(others) > 0 && !slices.ContainsFunc(others, isUnprotected)
}

// AllowShards is the step that ends a new worker's wait for standbys: it turns shouldhaveshards on, and removes the
// mark RackAwaitsStandbys.
type AllowShards struct{ Row Row }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (AllowShards) RunsOn() fsm.GroupID { return 0 }

// Difference describes the metadata mismatch that the step corrects.
func (s AllowShards) Difference() Finding { return ShardsNotAllowed.With(s.Row.Group) }

// countRequiredStandbys returns how many synchronous standbys a new worker needs before it takes shards: as many as the
// least protected worker that takes shards is configured for. It returns 0 if there is no such worker.
func countRequiredStandbys(want Wanted, rows []Row) int {
	var counts []int
	for _, r := range rows {
		if r.Group != 0 && r.IsPrimary() && r.TakesShards && !want.IsRetired(r.Group) {
			counts = append(counts, want.Protection[r.Group].Configured)
		}
	}
	if len(counts) == 0 {
		return 0
	}
	return slices.Min(counts)
}

func (d *differ) lacksStandbys(g fsm.GroupID) bool {
	return d.want.Protection[g].Confirmed < countRequiredStandbys(d.want, d.coordinatorRows)
}

// allowShards plans AllowShards for each waiting worker that has enough standbys, or that an operator has opened.
func (d *differ) allowShards() {
	for _, r := range d.coordinatorRows {
		if r.Rack == RackAwaitsStandbys && !d.want.IsRetired(r.Group) && (r.TakesShards || !d.lacksStandbys(r.Group)) {
			d.add(AllowShards{Row: r})
		}
	}
}

// ListAwaitingStandbys returns a finding for each new worker that takes no shards yet, because it has too few standbys.
func ListAwaitingStandbys(want Wanted, coordinator Actual) (out []Finding) {
	required := countRequiredStandbys(want, coordinator.Rows)
	for _, r := range coordinator.Rows {
		confirmed := want.Protection[r.Group].Confirmed
		if r.Rack == RackAwaitsStandbys && !r.TakesShards && !want.IsRetired(r.Group) && confirmed < required {
			out = append(out, StandbysAwaited.With(r.Group, confirmed, coded.AsExpected(required)))
		}
	}
	return out
}
