package leader

import (
	"slices"
	"sync"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
)

// maxMoveWait limits how long an election waits for pg_dist_node, because a server that is down cannot be corrected.
const maxMoveWait = 20 * time.Second

// moveTracker knows which nodes have a new PostgreSQL address that pg_dist_node may still list for another group. As a
// primary, such a node would get that group's queries and DDL. It is safe for concurrent use.
type moveTracker struct {
	mu    sync.Mutex
	moves map[fsm.NodeID]addressMove
}

type addressMove struct {
	index uint64 // of the Raft log entry
	at    time.Time
}

// onApplied records the changes of addresses between two states.
func (t *moveTracker) onApplied(now time.Time, prev, next *fsm.State) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, n := range next.Nodes {
		if was, existed := prev.Nodes[id]; existed && was.Postgres != n.Postgres && next.Cluster.Settings.Citus {
			if t.moves == nil {
				t.moves = map[fsm.NodeID]addressMove{}
			}
			t.moves[id] = addressMove{next.Index, now}
		}
	}
}

// onChecked records a check of the metadata that began in the state with the given index. If it has reached every
// primary, no row has an address of another group any more.
func (t *moveTracker) onChecked(index uint64, rep MetadataReport) {
	if rep.Error != "" || slices.ContainsFunc(rep.Rows, func(r citus.Report) bool { return r.Misroutes }) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, move := range t.moves {
		if move.index <= index {
			delete(t.moves, id)
		}
	}
}

// findPromotionObstacle returns why a node that has moved must not be promoted yet, or the zero Condition.
func (t *moveTracker) findPromotionObstacle(now time.Time, id fsm.NodeID) fsm.Condition {
	t.mu.Lock()
	defer t.mu.Unlock()
	if move, hasMoved := t.moves[id]; hasMoved && now.Sub(move.at) < maxMoveWait {
		return fsm.CannotPromote.With("pg_dist_node may still list its new address for another group", false, false)
	}
	return fsm.Condition{}
}
