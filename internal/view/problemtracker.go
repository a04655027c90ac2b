package view

import (
	"maps"
	"time"

	"matriarch/fsm"
)

// settleTime is how long a new Raft leader needs to receive a keepalive from every node and to check the Citus
// metadata.
const settleTime = 5 * time.Second

// ProblemTracker records when each problem first appeared in a node's status, because the replicated state has no start
// time for many problems. The zero value is ready for use.
type ProblemTracker struct {
	leader       fsm.NodeID
	steadySince  time.Time // the start of the unbroken series of statuses under this Raft leader
	lastStatusAt time.Time
	startTimes   map[string]time.Time
}

// Observe records the problems in a node's newest status, and returns the time at which each problem first appeared,
// keyed by Problem.Key. A problem that is already present when tracking starts, or that appears just after a change of
// Raft leader, may be older than it seems. Its start time is reported as zero (unknown).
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
