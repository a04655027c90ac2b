package leader

import (
	"context"
	"maps"
	"slices"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// addressCheck is the result of a check of the Citus metadata, as far as it concerns addresses that have passed from
// one group to another.
type addressCheck struct {
	state  *fsm.State // in which the check began
	report MetadataReport
}

// findAddressObstacle returns why n must not be promoted yet, or the zero Condition. As a primary at another group's
// former address, n would get that group's DDL from a coordinator whose pg_dist_node is not corrected. A coordinator
// without a primary is no obstacle, because its next primary invalidates such rows before it admits clients.
//
// The same check also corrects the workers' copies. They cannot misplace a shard, so a failure delays nothing.
func findAddressObstacle(s *fsm.State, n fsm.Node, last *addressCheck) fsm.Condition {
	if !s.HasOtherGroupsAddress(n) {
		return fsm.Condition{}
	}
	leadsElsewhere := func(row citus.RowStatus) bool { return row.Group == n.Group || row.Actual != n.Postgres }
	isChecked := last != nil && last.state.Nodes[n.ID].Postgres == n.Postgres
	if isChecked && (n.Group == 0 || !s.Groups[0].HasHolder() || last.holdsForCoordinator(leadsElsewhere)) {
		return fsm.Condition{}
	}
	why := "the coordinator's pg_dist_node may still list its address for another group"
	if s.Groups[0].Maintenance != nil {
		why += "; the coordinator is in maintenance mode, and its primary must run"
	}
	return fsm.CannotPromote.With(why, false, false)
}

// holdsForCoordinator reports whether the check has read the coordinator's pg_dist_node in every database, and whether
// isWanted is true for each primary's row as it was read.
func (c *addressCheck) holdsForCoordinator(isWanted func(citus.RowStatus) bool) bool {
	readDatabases := 0
	for _, database := range c.report.Rows {
		for _, row := range database.Rows {
			switch {
			case row.Role != plan.RolePrimary:
			case !isWanted(row):
				return false
			case row.Group == 0 && row.Answered:
				readDatabases++
			}
		}
	}
	return readDatabases >= len(c.state.Cluster.Settings.Databases)
}

// addPostponedDatabases copies the rows of the databases that this check had no time for from the previous one, unless
// a node has moved since.
func (c *addressCheck) addPostponedDatabases(previous *addressCheck) {
	hasSameAddress := func(a, b fsm.Node) bool { return a.Postgres == b.Postgres }
	if previous == nil || !maps.EqualFunc(c.state.Nodes, previous.state.Nodes, hasSameAddress) {
		return
	}
	c.report.Rows = slices.Clone(c.report.Rows) // The published report shares them.
	for _, earlier := range previous.report.Rows {
		isPostponed := func(r citus.Report) bool { return r.Database == earlier.Database && r.Rows == nil }
		if i := slices.IndexFunc(c.report.Rows, isPostponed); i >= 0 {
			c.report.Rows[i] = earlier
		}
	}
}

// maySettleAddresses reports whether the state has unsettled addresses that the coordinator no longer lists.
func (c *addressCheck) maySettleAddresses() bool {
	isCorrect := func(row citus.RowStatus) bool { return row.Actual == row.Wanted }
	return slices.ContainsFunc(slices.Collect(maps.Values(c.state.Groups)), fsm.Group.HasUnsettledAddresses) &&
		c.holdsForCoordinator(isCorrect)
}

// recordAddressCheck keeps a check for the elections, and ends their waiting once all rows are correct.
func (l *Leader) recordAddressCheck(ctx context.Context, lead Leadership, check *addressCheck) {
	check.addPostponedDatabases(l.lastAddressCheck.Load())
	l.lastAddressCheck.Store(check)
	if check.maySettleAddresses() {
		_, _ = lead.Submit(ctx, fsm.FormerAddressesSettle{Through: check.state.Index}) // The next check repeats it.
	}
}
