package view

import (
	"maps"
	"time"

	"matriarch/fsm"
)

// settleTime is how long a new Raft leader needs to hear every node and to check the Citus metadata.
const settleTime = 5 * time.Second

// ProblemTracker remembers the start times that the replicated state does not record. The zero value is ready for use.
type ProblemTracker struct {
	leader fsm.NodeID
	steady time.Time // since when statuses have arrived without a gap under this leader
	last   time.Time
	began  map[string]time.Time
}

// Observe takes a node's next status and returns the value for Status.ProblemStarts. A problem that may have begun
// unobserved gets the zero time, because an unknown time is better than a wrong one.
func (o *ProblemTracker) Observe(st Status) map[string]time.Time {
	gap := st.At.Sub(o.last) > settleTime
	if gap {
		o.began = nil
	}
	if gap || st.Raft.Leader == "" || st.Raft.Leader != o.leader {
		o.leader, o.steady = st.Raft.Leader, st.At
	}
	settled := st.At.Sub(o.steady) >= settleTime
	next := map[string]time.Time{}
	if !settled { // A problem that this status omits may not have ended.
		maps.Copy(next, o.began)
	}
	for _, p := range NewCluster(st).Problems {
		at, known := o.began[p.Key()]
		if !known && settled {
			at = st.At
		}
		next[p.Key()] = at
	}
	o.last, o.began = st.At, next
	return next
}
