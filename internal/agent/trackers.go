package agent

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// The types in this file decide when a change in the replicated state reaches this node's PostgreSQL.

// revisionTracker chooses which revision of the cluster-wide PostgreSQL parameters this node applies. A primary waits
// for a standby to apply a new revision first, so that a bad value shows where no client writes.
type revisionTracker struct {
	target      atomic.Uint64 // Any goroutine may read target. Only the main loop uses the other fields.
	latest      uint64
	latestSince time.Time
}

// update returns the revision that PostgreSQL should use now.
func (r *revisionTracker) update(s *fsm.State, self fsm.NodeID) uint64 {
	if latest := s.RevisionOf(self); latest != r.latest {
		r.latest, r.latestSince = latest, time.Now()
	}
	target := decide.WantedRevision(s, self, r.target.Load(), time.Since(r.latestSince))
	r.target.Store(target)
	return target
}

// trialTracker lists the PostgreSQL parameters that an operator has set on this node for a limited time (a trial). A
// name stays listed after the trial, until its trial value is no longer in effect.
type trialTracker []string

// needsRestart reports whether a time-limited parameter change has expired, but PostgreSQL keeps one of its values
// until a restart.
func (t *trialTracker) needsRestart(v decide.View, o Observation) bool {
	switch {
	case v.State.HasTrial(v.Self):
		*t = slices.Collect(maps.Keys(v.State.Cluster.Parameters.Scopes[fsm.TrialScope(v.Self)].Values))
		return false
	case v.Sentinel.Postmaster == 0: // The next start does not use the parameters.
		*t = nil
	case o.IsPendingStale || v.Conf.Revision != v.State.RevisionOf(v.Self): // The reload is still to come.
		return false
	}
	*t = slices.DeleteFunc(*t, func(name string) bool { return !slices.Contains(o.PendingRestart, name) })
	return len(*t) > 0
}
