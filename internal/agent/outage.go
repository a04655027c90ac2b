package agent

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// lostMajorityAfter is how long the Raft leader must have been silent for an outage to name a lost majority. A majority
// elects a new leader in less time.
const lostMajorityAfter = 5 * time.Second

// outageTracker measures how long a primary's clients wait. The history cannot do that without a Raft majority.
type outageTracker struct {
	workingEpoch fsm.Epoch // the epoch in which the client probe has succeeded; an earlier outage has no known start
	began        time.Time // zero if there has been no outage
	last         fsm.Outage
	// earlyEnd is set while only fsm.CommitsHang keeps an outage going, because that condition outlasts the waits.
	earlyEnd time.Time
}

// outageSigns holds what an agent has observed apart from its report.
type outageSigns struct {
	isSuspended   bool
	waited        time.Duration // how long commits have waited, if they do
	lastLongWait  time.Time     // when a commit was last seen in a long wait
	leaderSilence time.Duration
}

// update returns the last outage of the primary of an epoch, given its report. The epoch is zero on a standby.
func (t *outageTracker) update(now time.Time, epoch fsm.Epoch, r fsm.Report, signs outageSigns) fsm.Outage {
	isBlocked := signs.isSuspended || r.Conditions.Has(fsm.StandbysAbsent)
	waits := isBlocked || r.Conditions.Has(fsm.CommitsHang)
	isProved := r.Clients.Epoch == epoch && r.Clients.Failure.IsZero()
	works := !waits && isProved
	if epoch.IsZero() || epoch != t.workingEpoch {
		*t = outageTracker{}
		if works {
			t.workingEpoch = epoch
		}
		return t.last
	}
	if waits && !t.last.IsOngoing() {
		sincePrevious := now.Sub(t.began.Add(t.last.Length)) // A series of waits may include the previous outage.
		t.began, t.last = now.Add(-min(signs.waited, sincePrevious)), fsm.Outage{}
	}
	if t.began.IsZero() {
		return t.last
	}
	t.last.Age = max(now.Sub(t.began), time.Millisecond)
	if t.last.IsOngoing() && signs.leaderSilence >= lostMajorityAfter {
		t.last.LostMajority = true
	}
	if t.last.IsOngoing() && works {
		t.last.Length = max(cmp.Or(t.earlyEnd, now).Sub(t.began), time.Millisecond)
	}
	t.earlyEnd = time.Time{}
	if waits && !isBlocked && isProved {
		t.earlyEnd = signs.lastLongWait
	}
	return t.last
}

// measureOutage returns the last outage of the node's primary, given the rest of its report.
func (a *Agent) measureOutage(v decide.View, g fsm.Group, r fsm.Report) fsm.Outage {
	var epoch fsm.Epoch
	if v.Sentinel.Primary {
		epoch = v.Sentinel.Epoch
	}
	signs := outageSigns{
		isSuspended: v.IsSuspended, leaderSilence: a.renewer.sinceAnswer(), lastLongWait: a.commits.waits.lastLong,
		waited: max(a.commits.waits.current, a.commits.waits.length(), measureAbsence(v.PG.Senders, g.Sync.Target())),
	}
	return a.outages.update(time.Now(), epoch, r, signs)
}

// measureAbsence returns how long too few of a set's standbys have been connected and advancing.
func measureAbsence(senders []decide.Sender, set fsm.SyncSet) time.Duration {
	var absences []time.Duration
	for _, s := range senders {
		if set.Has(s.Node) {
			absences = append(absences, max(s.MissingFor, s.StalledFor))
		}
	}
	if set.K == 0 || len(absences) < set.K {
		return 0
	}
	slices.Sort(absences)
	return absences[set.K-1]
}
