package agent

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// showsStall reports whether two consecutive observations of a server suggest that commits hang. The probes write WAL
// only then (design/servers.md#idle-clusters). A server that is idle or commits promptly shows no stall.
func showsStall(previous, now Observation) bool {
	isBehind := func(s decide.Sender) bool {
		return (s.Streaming || s.CatchingUp) && s.Flush < previous.Flushed.LSN
	}
	return !now.PG.Reachable ||
		now.Flushed.LSN < previous.Inserted ||
		slices.ContainsFunc(now.PG.Senders, isBehind) ||
		now.OldestWaitingCommit != "" && now.OldestWaitingCommit == previous.OldestWaitingCommit
}

// hasUnhealthySyncStandby reports whether a member of the synchronous set has reported a fault. Only new WAL shows
// whether such a standby can still acknowledge commits.
func hasUnhealthySyncStandby(s *fsm.State, g fsm.Group) bool {
	return slices.ContainsFunc(g.Sync.Target().S, func(id fsm.NodeID) bool { return s.Nodes[id].Report.IsUnhealthy() })
}

// commitTracker measures how long a primary's commits wait. It follows WAL positions and not sessions, because
// impatient clients give up before their wait gets long.
type commitTracker struct {
	inserts, flushes flushHistory
	acknowledged     fsm.LSN // the end of the WAL for which no commit has to wait
	// diskDelay is the age of the oldest WAL that is not flushed. standbyDelay is the age of the oldest flushed WAL
	// that too few standbys have, or 0 if no commit waits for them.
	diskDelay, standbyDelay time.Duration
}

// update records an observation of the server. A failed observation leaves the delays as they are.
func (t *commitTracker) update(o Observation, set fsm.SyncSet, isPrimary bool) {
	if !isPrimary || o.PG.InRecovery {
		*t = commitTracker{}
		return
	}
	if !o.PG.Reachable {
		return
	}
	t.inserts = t.inserts.add(walFlush{o.Inserted, o.At}, fsm.MaxCommitWait)
	t.flushes = t.flushes.add(walFlush{o.Flushed.LSN, o.At}, fsm.MaxCommitWait)
	t.acknowledged = max(t.acknowledged, findAcknowledgedLSN(o, set))
	t.diskDelay = o.At.Sub(cmp.Or(t.inserts.firstFlushAfter(o.Flushed.LSN), o.At))
	t.standbyDelay = 0
	if o.OldestWaitingCommit != "" {
		t.standbyDelay = o.At.Sub(cmp.Or(t.flushes.firstFlushAfter(t.acknowledged), o.At))
	}
}

// findAcknowledgedLSN returns how far the required number of a set's standbys have flushed the WAL.
func findAcknowledgedLSN(o Observation, set fsm.SyncSet) fsm.LSN {
	if set.K == 0 {
		return o.Flushed.LSN
	}
	flushed := make([]fsm.LSN, set.K) // A missing standby has flushed nothing.
	for _, s := range o.PG.Senders {
		if set.Has(s.Node) {
			flushed = append(flushed, s.Flush)
		}
	}
	slices.Sort(flushed)
	return flushed[len(flushed)-set.K]
}

// condition returns fsm.CommitsHang or the zero Condition. Unflushed WAL counts only on a slow disk, because PostgreSQL
// need not flush the records of an open transaction.
func (t *commitTracker) condition(isDiskSlow bool) fsm.Condition {
	waitsForDisk := isDiskSlow && t.diskDelay >= fsm.MaxCommitWait
	if waitsForDisk || t.standbyDelay >= fsm.MaxCommitWait {
		return fsm.CommitsHang.With(waitsForDisk)
	}
	return fsm.Condition{}
}
