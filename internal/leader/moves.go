package leader

import (
	"maps"
	"slices"
	"sync"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// maxMoveWait limits how long an election waits for pg_dist_node, because the correction may need the group that waits.
const maxMoveWait = 20 * time.Second

// correctionTime is for how long the coordinator must be open until a node assumes that the Raft leader has corrected
// its rows. Only that leader learns the result of a check.
const correctionTime = time.Minute

// moveTracker knows which nodes have a new PostgreSQL address that pg_dist_node may still list for another group. As a
// primary, such a node would get that group's queries and DDL. It is safe for concurrent use.
type moveTracker struct {
	mu           sync.Mutex
	moves        map[fsm.NodeID]addressMove
	formerOwners map[string]fsm.GroupID // by the addresses that nodes have left
	closedAt     time.Time              // when the coordinator was last seen without an open primary
}

type addressMove struct {
	index uint64 // of the Raft log entry
	at    time.Time
	// awaitsCoordinator means that a worker has taken another group's address, and that no check has reached the
	// coordinator since. This wait has no limit, because a coordinator that returns admits clients at once.
	awaitsCoordinator bool
}

// onApplied records the changes of addresses between two states.
func (t *moveTracker) onApplied(now time.Time, prev, next *fsm.State) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.moves == nil {
		t.moves, t.formerOwners = map[fsm.NodeID]addressMove{}, map[string]fsm.GroupID{}
	}
	if !prev.Groups[0].IsOpen() {
		t.closedAt = now
	}
	maps.DeleteFunc(t.moves, func(_ fsm.NodeID, move addressMove) bool {
		return min(now.Sub(move.at), now.Sub(t.closedAt)) > correctionTime
	})
	var moved []fsm.Node
	for id, n := range next.Nodes {
		if was, existed := prev.Nodes[id]; existed && was.Postgres != n.Postgres && next.Cluster.Settings.Citus {
			t.formerOwners[was.Postgres] = was.Group
			moved = append(moved, n)
		}
	}
	for _, n := range moved {
		owner, wasOwned := t.formerOwners[n.Postgres]
		t.moves[n.ID] = addressMove{next.Index, now, wasOwned && owner != n.Group && n.Group != 0}
	}
}

// onChecked records a check of the metadata that began in the state with the given index. If it has reached every
// primary, no row has an address of another group any more.
func (t *moveTracker) onChecked(index uint64, rep MetadataReport) {
	hasFailed := rep.Error != "" || slices.ContainsFunc(rep.Rows, func(r citus.Report) bool { return r.Misroutes })
	hasMissedCoordinator := len(rep.Rows) > 0 && !slices.ContainsFunc(rep.Rows, func(r citus.Report) bool {
		return slices.ContainsFunc(r.Rows, func(row citus.RowStatus) bool {
			return row.Group == 0 && row.Role == plan.RolePrimary && row.Answered
		})
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, move := range t.moves {
		switch {
		case move.index > index, move.awaitsCoordinator && hasMissedCoordinator:
		case !hasFailed:
			delete(t.moves, id)
		case move.awaitsCoordinator:
			t.moves[id] = addressMove{index: move.index, at: time.Now()}
		}
	}
}

// findPromotionObstacle returns why a node that has moved must not be promoted yet, or the zero Condition.
func (t *moveTracker) findPromotionObstacle(now time.Time, id fsm.NodeID) fsm.Condition {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch move, hasMoved := t.moves[id]; {
	case move.awaitsCoordinator:
		const why = "its new address was another group's, and the coordinator's pg_dist_node is not checked yet"
		return fsm.CannotPromote.With(why, false, false)
	case hasMoved && now.Sub(move.at) < maxMoveWait:
		return fsm.CannotPromote.With("pg_dist_node may still list its new address for another group", false, false)
	}
	return fsm.Condition{}
}
