package pgadapter

import (
	"context"
	"fmt"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
)

const (
	// sourceQueryInterval is how long a standby waits for WAL before it asks its upstream server for the cause. It is
	// also the time between two such queries.
	sourceQueryInterval = time.Second
	sourceQueryTimeout  = 5 * time.Second
	// stuckAfterAnswers is how many times in a row the primary must answer that it can stream to a stalled standby.
	// After that, the cause of the stall is assumed to be in the standby.
	stuckAfterAnswers = 5
)

// stall describes a standby that has stopped receiving WAL. It holds the standby's WAL position, and the cause as far
// as a query to the upstream server has revealed it.
type stall struct {
	upstream     fsm.NodeID
	lsn          fsm.LSN // the end of the standby's WAL
	nextQuery    time.Time
	isWALRemoved bool   // The upstream no longer has the WAL that the standby needs next.
	refusal      string // why the upstream sends nothing, or empty if that is unknown
	readyAnswers int    // consecutive answers that the upstream has the WAL and accepts the standby
}

// update records where the standby is stalled, and reports whether a query to the upstream is due.
func (s *stall) update(upstream fsm.NodeID, lsn fsm.LSN, now time.Time) bool {
	if s.upstream != upstream || s.lsn != lsn || s.nextQuery.IsZero() {
		*s = stall{upstream: upstream, lsn: lsn, nextQuery: now.Add(sourceQueryInterval)}
	}
	if now.Before(s.nextQuery) {
		return false
	}
	s.nextQuery = now.Add(sourceQueryTimeout + sourceQueryInterval) // An answer shortens this delay.
	return true
}

// recordAnswer stores the upstream's answer about a stall, unless the standby's upstream or WAL position has changed
// since the query.
func (s *stall) recordAnswer(upstream fsm.NodeID, lsn fsm.LSN, isWALRemoved bool, refusal string, now time.Time) {
	if s.upstream != upstream || s.lsn != lsn {
		return
	}
	s.isWALRemoved = isWALRemoved
	s.refusal = refusal
	s.nextQuery = now.Add(sourceQueryInterval)
	s.readyAnswers++
	if isWALRemoved || refusal != "" {
		s.readyAnswers = 0
	}
}

// stallDetector finds out why a standby receives no WAL. It queries the primary in the background, and only while the
// standby has replayed everything and waits for more.
type stallDetector struct {
	server
	mu    sync.Mutex
	stall stall

	// postmasterStart is the start time of the postmaster that was running when the history file of historyTimeline was
	// first seen.
	historyTimeline fsm.Timeline
	postmasterStart time.Time
}

// findAbandonedTimeline detects a standby that needs a restart because it tries to follow an abandoned timeline, which
// is a timeline that is not an ancestor of the primary's. It returns the abandoned timeline, or 0 if there is none.
//
// To avoid a restart loop, it also returns 0 if the standby has already been restarted since the problem was first
// detected for the primary's current timeline.
func (d *stallDetector) findAbandonedTimeline(primaryTimeline fsm.Timeline, o pgmanager.Observation) fsm.Timeline {
	abandoned := d.pg.WAL.FindAbandonedTimeline(o.Timeline, primaryTimeline)
	d.mu.Lock()
	defer d.mu.Unlock()
	if abandoned != 0 && d.historyTimeline != primaryTimeline {
		d.historyTimeline, d.postmasterStart = primaryTimeline, o.PostmasterStart
	}
	if !o.Settled || !d.postmasterStart.Equal(o.PostmasterStart) {
		return 0
	}
	return abandoned
}

// diagnose returns the last known reason why a standby receives no WAL, and starts another query to the primary if one
// is due. isWALRemoved means that the primary no longer has the WAL that the standby needs. The string refusal is the
// primary's reason for rejecting the replication connection. isStuck means that several queries have found neither of
// these causes, and the standby still receives nothing.
func (d *stallDetector) diagnose(
	ctx context.Context, t agent.Topology, c decide.Conf, o pgmanager.Observation,
) (isWALRemoved, isStuck bool, refusal string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if c.Upstream == "" || c.NoStream || isStreaming(o) {
		// The answer is kept, because a walreceiver also reports "streaming" just before a refusal.
		return false, false, ""
	}
	primary, ok := t.Member(c.Upstream)
	if ok && (o.Settled || o.Torn) && d.stall.update(c.Upstream, o.Position, time.Now()) {
		go d.queryPrimary(context.WithoutCancel(ctx), primary, o)
	}
	if d.stall.upstream != c.Upstream || d.stall.lsn != o.Position {
		return false, false, ""
	}
	return d.stall.isWALRemoved, d.stall.readyAnswers >= stuckAfterAnswers, d.stall.refusal
}

func (d *stallDetector) queryPrimary(ctx context.Context, primary fsm.Node, o pgmanager.Observation) {
	ctx, cancel := context.WithTimeout(ctx, sourceQueryTimeout)
	defer cancel()
	up, err := d.upstreamFor(primary)
	hasWAL, refusal := true, ""
	switch {
	case err != nil:
	case o.Torn:
		refusal = fmt.Sprintf("the local WAL ends in an incomplete record left by a crashed server, "+
			"and primary %s has not yet reached LSN %s", primary.Name, o.Receiver.StartLSN)
		err = pgmanager.SwitchRemoteWAL(ctx, d.pg.Sessions, up, o.Receiver.StartLSN)
	default:
		refusal = pgmanager.ProbeReplication(ctx, d.pg.Sessions, up)
		hasWAL, err = pgmanager.KeepsWAL(ctx, d.pg.Sessions, up, o.Position)
	}
	if err != nil {
		d.log.Debug("could not check whether the primary has the WAL that this node needs", "error", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stall.recordAnswer(primary.ID, o.Position, err == nil && !hasWAL, refusal, time.Now())
	if err != nil && d.stall.upstream == primary.ID && d.stall.lsn == o.Position {
		d.stall.readyAnswers = 0 // A failed query does not show that the primary can serve the standby.
	}
}
