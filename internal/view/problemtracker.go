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
	leader       fsm.NodeID
	steadySince  time.Time // since when statuses have arrived without a gap under this leader
	lastStatusAt time.Time
	startTimes   map[string]time.Time
}

// Observe takes a node's next status and returns the value for Status.ProblemStarts. A problem that may have begun
// unobserved gets the zero time, because an unknown time is better than a wrong one.
func (o *ProblemTracker) Observe(st Status) map[string]time.Time {
	gap := st.At.Sub(o.lastStatusAt) > settleTime
	if gap {
		o.startTimes = nil
	}
	if gap || st.Raft.Leader == "" || st.Raft.Leader != o.leader {
		o.leader, o.steadySince = st.Raft.Leader, st.At
	}
	settled := st.At.Sub(o.steadySince) >= settleTime
	next := map[string]time.Time{}
	if !settled { // A problem that this status omits may not have ended.
		maps.Copy(next, o.startTimes)
	}
	for _, p := range NewCluster(st).Problems {
		at, known := o.startTimes[p.Key()]
		if !known && settled {
			at = st.At
		}
		next[p.Key()] = at
	}
	o.lastStatusAt, o.startTimes = st.At, next
	return next
}
