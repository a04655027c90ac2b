package agent

import (
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// tried names the settings that this node's PostgreSQL tries for a while, until it is rid of them.
type tried []string

// outlived reports whether PostgreSQL still runs with a setting whose trial has ended, as only a restart changes it.
func (t *tried) outlived(v decide.View, o Observation) bool {
	switch {
	case v.State.Tries(v.Self):
		*t = slices.Collect(maps.Keys(v.State.Cluster.Tuning.Scopes[fsm.OnTrial(v.Self)].Values))
		return false
	case v.Sentinel.Postmaster == 0: // the next start goes without
		*t = nil
	case o.IsPendingStale || v.Conf.Revision != v.State.RevisionOf(v.Self): // it has not heard of the end yet
		return false
	}
	*t = slices.DeleteFunc(*t, func(name string) bool { return !slices.Contains(o.PendingRestart, name) })
	return len(*t) > 0
}
