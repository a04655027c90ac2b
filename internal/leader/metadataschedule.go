package leader

import (
	"reflect"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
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

	index      uint64    // the Raft index of the state in the last call of isAtRest
	roundsLeft int       // the rounds that are still due because that index has advanced
	checkedAt  time.Time // when the last round began
}

const (
	// roundsAfterEntry outlasts the time between two reports of a primary's WAL position.
	roundsAfterEntry = 6
	// restingMetadataInterval is the time between two rounds while no server writes WAL.
	restingMetadataInterval = 30 * time.Second
)

// isAtRest reports whether a round may be skipped. Every change of the metadata writes WAL, and a primary's new WAL
// position causes a Raft entry. After an entry, each database therefore has a turn.
func (m *metadataSchedule) isAtRest(s *fsm.State, now time.Time) bool {
	databases := s.Cluster.Settings.Databases
	if s.Index != m.index || len(m.settled) < len(databases) || m.isUrgent {
		m.index, m.roundsLeft = s.Index, roundsAfterEntry+len(databases)
	}
	if m.roundsLeft == 0 && now.Sub(m.checkedAt) < restingMetadataInterval {
		return true
	}
	m.roundsLeft, m.checkedAt = max(m.roundsLeft-1, 0), now
	return false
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
