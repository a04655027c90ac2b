package leader

import (
	"reflect"
	"slices"

	"matriarch/citus"
	"matriarch/citus/plan"
)

// metadataSchedule chooses the databases whose Citus metadata is checked in a round. While nothing changes, that is one
// database after another, so that the cost does not depend on their number. It serves one Raft term.
type metadataSchedule struct {
	inputs   metadataInputs
	settled  map[string]citus.Report // by database: a report that has left nothing to do, for the present inputs
	position int                     // the index of the next database in the rotation
	inTurn   string                  // the settled database that this round checks again, if any
	isUrgent bool                    // this round has found a prepared transaction that may soon need recovery

	postponed []string // the databases for which the last round had no time left
}

// metadataInputs is all that determines the desired metadata. It is the same in every database.
type metadataInputs struct {
	want     plan.Wanted
	authinfo string
}

// update records the present inputs, and reports whether they have changed. All databases are then due.
func (m *metadataSchedule) update(inputs metadataInputs) bool {
	if m.settled != nil && reflect.DeepEqual(inputs, m.inputs) {
		return false
	}
	m.inputs, m.settled = inputs, map[string]citus.Report{}
	return true
}

// advance makes the next database in the rotation due.
func (m *metadataSchedule) advance(databases []string) {
	m.inTurn = ""
	m.isUrgent = false
	if len(databases) == 0 {
		return
	}
	m.position = (m.position + 1) % len(databases)
	if _, isSettled := m.settled[databases[m.position]]; isSettled {
		m.inTurn = databases[m.position]
		delete(m.settled, m.inTurn)
	}
}

// order returns the databases in the order of their checks, so that slow ones cannot starve those after them.
func (m *metadataSchedule) order(databases []string) []string {
	if len(m.postponed) == 0 {
		return databases
	}
	first := max(slices.Index(databases, m.postponed[0]), 0)
	return slices.Concat(databases[first:], databases[:first])
}

// record stores the result of a check. A database that is not settled stays due. A new fault may concern the other
// databases too, so it makes all of them due.
func (m *metadataSchedule) record(rep citus.Report) {
	switch {
	case !rep.Synced && rep.Database == m.inTurn:
		clear(m.settled)
	case rep.Synced && !rep.NeedsRecheck && len(rep.FailingJobs) == 0:
		rep.Prepared = nil // Each round lists these again, for all databases.
		m.settled[rep.Database] = rep
	}
	m.isUrgent = m.isUrgent || rep.IsUndecidedRecent
	for _, database := range rep.UndecidedIn {
		delete(m.settled, database)
	}
}
