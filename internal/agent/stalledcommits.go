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

const (
	// longCommitWait is the wait after which an impatient client has given up.
	longCommitWait = fsm.MaxCommitWait / 2
	// maxBreakInSeries is the time without a long wait that ends a series. It exceeds the time between observations.
	maxBreakInSeries = 2 * time.Second
)

// commitTracker measures how long a primary's commits wait. It follows WAL positions and not sessions, because
// impatient clients give up before their wait gets long.
type commitTracker struct {
	inserts, flushes flushHistory
	acknowledged     fsm.LSN // the end of the WAL for which no commit has to wait
	waits            waitSeries
	waitsForDisk     bool // The primary's own disk has caused most of the last long wait.
}

// update records an observation of the server. A failed observation changes nothing. Unflushed WAL counts only on a
// slow disk, because PostgreSQL need not flush the records of an open transaction.
func (t *commitTracker) update(o Observation, set fsm.SyncSet, isPrimary, isDiskSlow bool) {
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
	written, finished := t.flushes, o.Flushed.LSN
	if isDiskSlow {
		written = t.inserts
	}
	if o.OldestWaitingCommit != "" {
		finished = min(finished, t.acknowledged)
	}
	t.waits.update(cmp.Or(written.firstFlushAfter(finished), o.At), o.At)
	if t.waits.current >= longCommitWait {
		standbyDelay := o.At.Sub(cmp.Or(t.flushes.firstFlushAfter(finished), o.At))
		t.waitsForDisk = standbyDelay < t.waits.current/2
	}
}

// waitSeries adds up long waits that follow each other, because busy clients go from one straight into the next.
type waitSeries struct {
	began    time.Time     // when the first wait began
	lastLong time.Time     // when a wait was last seen to be long
	current  time.Duration // how long the current wait has lasted
}

// update records that the oldest waiting commit has waited since start. A wait can reappear with its old start, because
// it is hidden while no client commits.
func (s *waitSeries) update(start, now time.Time) {
	if start.Sub(s.lastLong) > maxBreakInSeries || start.Before(s.began) {
		s.began = start
	}
	s.current = now.Sub(start)
	if s.current >= longCommitWait {
		s.lastLong = now
	}
}

// length returns how long the series has lasted, or 0 if it has ended.
func (s *waitSeries) length() time.Duration { return max(s.lastLong.Sub(s.began), 0) }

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

// condition returns fsm.CommitsHang or the zero Condition.
func (t *commitTracker) condition() fsm.Condition {
	if t.waits.length() >= fsm.MaxCommitWait {
		return fsm.CommitsHang.With(t.waitsForDisk)
	}
	return fsm.Condition{}
}
