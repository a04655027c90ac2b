package agent

import (
	"cmp"
	"slices"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// replayCountsFor is how long the standbys are evaluated by their replay after a commit has waited for it. Afterwards,
// a standby that only flushes protects the other commits again.
const replayCountsFor = time.Minute

// senderTracker measures for how long each standby has not streamed from this primary, or has left WAL unacknowledged.
type senderTracker struct {
	primarySince time.Time
	expectedAt   time.Time // from when a standby that has never streamed counts as missing; zero until it can follow
	updatedAt    time.Time
	standbys     map[fsm.NodeID]standbyProgress
	flushes      flushHistory

	waitingCommit   string    // identifies the oldest commit that waits for a standby; empty if there is none
	waitBegan       walFlush  // the newest flush when that commit was first seen
	waitSeenAt      time.Time // when that commit was first seen
	replayAwaitedAt time.Time // when a commit last waited for a standby's replay

	slowStandby fsm.NodeID // the standby that has recently delayed commits, if any
	slowAt      time.Time
	quorumSince time.Time // since when enough synchronous standbys have streamed; zero while too few do
}

// standbyProgress is what a primary remembers of one standby.
type standbyProgress struct {
	upToDateAt    time.Time // when the standby last streamed, and had all WAL or advanced
	flush, replay fsm.LSN   // A new walsender shows no positions at first.

	flushAdvancedAt, replayAdvancedAt time.Time
}

// observe records the positions of the standby's walsender. An advance counts as having happened at the given time.
func (p *standbyProgress) observe(s decide.Sender, at time.Time) {
	if s.Flush > p.flush {
		p.flushAdvancedAt = at
	}
	if s.Replay > p.replay {
		p.replayAdvancedAt = at
	}
	p.flush, p.replay = cmp.Or(s.Flush, p.flush), cmp.Or(s.Replay, p.replay)
}

// walFlush is a position up to which the primary has flushed its WAL, with the time of its first observation.
type walFlush struct {
	lsn fsm.LSN
	at  time.Time
}

// flushHistory lists a primary's recent flushes, oldest first. It converts a standby's lag from bytes to time.
type flushHistory []walFlush

// add returns the history with a position added if it is new, and without the flushes that maxAge makes needless.
func (h flushHistory) add(f walFlush, maxAge time.Duration) flushHistory {
	if len(h) == 0 || f.lsn > h.newest().lsn {
		h = append(h, f)
	}
	for len(h) > 1 && h.newest().at.Sub(h[1].at) > maxAge {
		h = h[1:]
	}
	return h
}

func (h flushHistory) newest() walFlush { return h[len(h)-1] }

// firstFlushAfter returns when the primary's WAL first extended beyond lsn, or the zero time if it does not.
func (h flushHistory) firstFlushAfter(lsn fsm.LSN) time.Time {
	if i := slices.IndexFunc(h, func(f walFlush) bool { return f.lsn > lsn }); i >= 0 {
		return h[i].at
	}
	return time.Time{}
}

// lagOf returns for how long the primary has flushed WAL beyond lsn. The time ends at the newest flush, so a primary
// whose own disk hangs does not blame the standbys that must replace it. While a standby is behind, the health check
// flushes more every 2 s.
func (h flushHistory) lagOf(lsn fsm.LSN) time.Duration {
	return h.newest().at.Sub(cmp.Or(h.firstFlushAfter(lsn), h.newest().at))
}

// stallOf returns the part of the lag of lsn that has passed since the standby last advanced.
func (h flushHistory) stallOf(lsn fsm.LSN, advancedAt time.Time) time.Duration {
	return max(min(h.lagOf(lsn), h.newest().at.Sub(advancedAt)), 0)
}

// update returns the observed walsenders, with their durations filled in. It adds an entry for every synchronous
// standby without a walsender. It returns nil unless the server is a primary.
func (t *senderTracker) update(v decide.View, g fsm.Group, o Observation) []decide.Sender {
	isUnmanagedPrimary := v.Local.Unmanaged && v.PG.Reachable && !v.PG.InRecovery
	if !v.Sentinel.Primary && !isUnmanagedPrimary {
		*t = senderTracker{}
		return nil
	}
	now := time.Now()
	if t.primarySince.IsZero() {
		*t = senderTracker{primarySince: now, standbys: map[fsm.NodeID]standbyProgress{}}
	}
	if t.expectedAt.IsZero() && g.LastPromotion().Epoch == g.Epoch {
		t.expectedAt = expectStandbysAt(t.primarySince, now)
	}
	t.flushes = t.flushes.add(walFlush{o.Flushed.LSN, now}, decide.MaxSyncDelay(v.State.Cluster.Settings))
	senders := slices.Clone(v.PG.Senders)
	for _, id := range g.Sync.Target().S {
		if !slices.ContainsFunc(senders, func(s decide.Sender) bool { return s.Node == id }) {
			senders = append(senders, decide.Sender{Node: id})
		}
	}
	if t.detectRemoteApply(o.OldestWaitingCommit, g.Sync, now) {
		t.replayAwaitedAt = now
	}
	for i, s := range senders {
		p := t.standbys[s.Node]
		p.observe(s, now.Add(-busyInterval)) // It has advanced at some time since the previous observation.
		wasUpToDate := !p.upToDateAt.IsZero() && p.upToDateAt.Equal(t.updatedAt)
		switch {
		case s.UsesPatroniName:
			p.upToDateAt = now
		case s.Streaming:
			p.upToDateAt = cmp.Or(t.flushes.firstFlushAfter(p.flush), now)
			if p.flushAdvancedAt.After(p.upToDateAt) {
				p.upToDateAt = p.flushAdvancedAt
			}
		case wasUpToDate && now.Sub(t.updatedAt) > busyInterval:
			// The standby left at an unknown time since the last observation. It must not be evicted too early.
			p.upToDateAt = now.Add(-busyInterval)
		}
		position, advancedAt := p.flush, p.flushAdvancedAt
		if s.Streaming && now.Sub(t.replayAwaitedAt) < replayCountsFor {
			position, advancedAt = p.replay, p.replayAdvancedAt
		}
		if s.Streaming {
			senders[i].BehindFor = t.flushes.lagOf(position)
		} else {
			senders[i].MissingFor = max(now.Sub(cmp.Or(p.upToDateAt, t.expectedAt, t.primarySince)), 0)
		}
		if s.Streaming || s.CatchingUp {
			senders[i].StalledFor = t.flushes.stallOf(position, advancedAt)
		}
		t.standbys[s.Node] = p
	}
	t.updatedAt = now
	t.trackSlowStandby(senders, g.Sync.Target(), now)
	return senders
}

// expectStandbysAt returns from when a new primary counts its standbys as missing. They can follow it only once its
// promotion is recorded. If that has taken unusually long, their disks are probably slow too, and they get more time.
func expectStandbysAt(promotionBegan, recordedAt time.Time) time.Time {
	const usualPromotion, maxExtraTime = time.Second, 30 * time.Second
	slowness := max(recordedAt.Sub(promotionBegan)-usualPromotion, 0)
	return promotionBegan.Add(slowness + min(slowness, maxExtraTime))
}

// slowCommit is the wait for a standby from which commits count as slow.
const slowCommit = time.Second

// trackSlowStandby notes the standby that commits wait for, if it is slow but advances. With k required
// acknowledgments, that is the k-th fastest member of the set. A lag alone proves nothing, because an overloaded agent
// measures it too long, and a bulk load may commit nothing.
func (t *senderTracker) trackSlowStandby(senders []decide.Sender, set fsm.SyncSet, now time.Time) {
	members := slices.DeleteFunc(slices.Clone(senders), func(s decide.Sender) bool {
		return !s.Streaming || !set.Has(s.Node)
	})
	slices.SortFunc(members, func(a, b decide.Sender) int { return cmp.Compare(a.BehindFor, b.BehindFor) })
	if !set.Has(t.slowStandby) || now.Sub(t.slowAt) > decide.SlownessLifetime {
		t.slowStandby = ""
	}
	if set.K == 0 || len(members) < set.K {
		t.quorumSince = time.Time{}
		return
	}
	t.quorumSince = cmp.Or(t.quorumSince, now)
	// The time for which a commit has waited for a missing standby says nothing about the speed of the next one.
	if t.waitingCommit == "" || min(now.Sub(t.waitSeenAt), now.Sub(t.quorumSince)) < slowCommit {
		return
	}
	for _, s := range members[set.K-1:] {
		// Equally slow standbys take turns, and the report must not change each time.
		isSame := t.slowStandby == "" || t.slowStandby == s.Node
		if members[set.K-1].BehindFor >= slowCommit && s.StalledFor < s.BehindFor && isSame {
			t.slowStandby, t.slowAt = s.Node, now
		}
	}
}

// detectRemoteApply reports whether a commit still waits although all synchronous standbys had flushed it at the
// previous observation. It must then wait for their replay. PostgreSQL does not show a session's synchronous_commit.
func (t *senderTracker) detectRemoteApply(waitingCommit string, sync fsm.SyncState, now time.Time) bool {
	if waitingCommit == "" || waitingCommit != t.waitingCommit {
		t.waitingCommit, t.waitBegan = waitingCommit, t.flushes.newest()
		t.waitSeenAt = now
		return false
	}
	lacksCommit := func(id fsm.NodeID) bool { return t.standbys[id].flush < t.waitBegan.lsn }
	return !sync.IsJoint() && t.flushes.newest().at.Sub(t.waitBegan.at) >= idleInterval &&
		!slices.ContainsFunc(sync.Target().S, lacksCommit)
}

// measureLags returns the lag of each standby that streams and has reported its positions.
func measureLags(senders []decide.Sender) map[fsm.NodeID]lease.Lag {
	lags := map[fsm.NodeID]lease.Lag{}
	for _, s := range senders {
		if s.Streaming && s.Flush != 0 && s.Replay != 0 {
			flush := max(s.Lag, 0) // The primary's own position was read first.
			lags[s.Node] = lease.Lag{Flush: flush, Replay: flush + max(int64(s.Flush)-int64(s.Replay), 0)}
		}
	}
	return lags
}
