package sim

import (
	"context"
	"math"
	"time"

	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// A standby flushes WAL on receipt and replays it later. Conflicting read-only sessions or a configured apply delay can
// block the replay.

// blockReplay blocks replay for the given time. The mutex is held.
func (p *proc) blockReplay(long time.Duration, reader bool) {
	if p.primary {
		return
	}
	p.replayBlockedUntil, p.blockedByReader = time.Now().Add(long), reader
}

// replayBlocker describes what blocks replay, or returns "". The apply delay does not affect a server that is
// configured as a primary. The mutex is held.
func (p *proc) replayBlocker() string {
	switch {
	case !time.Now().Before(p.replayBlockedUntil):
		return ""
	case p.blockedByReader:
		return "a read-only session"
	case p.conf.Upstream == "" && !p.conf.Epoch.IsZero():
		return ""
	}
	return "an apply delay"
}

// UnblockReplay terminates the sessions that block replay.
func (h executor) UnblockReplay(ctx context.Context) error {
	if err := h.enter(ctx, 1, 10); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err == nil && p.blockedByReader {
		p.replayBlockedUntil = time.Time{}
	}
	return err
}

// FindWALEnd returns the end of the flushed WAL, regardless of the replay position.
func (h executor) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
	if err := h.enter(ctx, 0, 10); err != nil {
		return agent.WALEnd{}, err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil {
		return agent.WALEnd{}, err
	}
	if p.primary {
		return agent.WALEnd{}, errPrimary
	}
	if err := p.query(ctx, func() bool { return p.receiver == nil }); err != nil {
		return agent.WALEnd{}, err
	}
	d := h.s.dir
	timeline := d.wal[len(d.wal)-1].tl
	return agent.WALEnd{
		Timeline: timeline, LSN: lsn(len(d.wal)), Extent: h.s.walExtent(),
		ReplayBlocker: p.replayBlocker(), Backlog: int64(lsn(len(d.wal)) - lsn(p.replayed)),
	}, nil
}

// maybeDivergeReplay makes replay abandon the flushed WAL, once, if the machine's divergeReplay is set. This simulates
// a WAL archive that contains another timeline, which recovery may follow from its fork point. The mutex is held.
func (p *proc) maybeDivergeReplay() {
	d := p.s.dir
	if !p.m.divergeReplay {
		return
	}
	p.m.divergeReplay = false
	p.s.hasLostWAL = true
	d.history = append(d.history, fork{d.tl, p.replayed})
	d.maxTimeline++
	d.tl = d.maxTimeline
	d.wal = d.wal[:p.replayed:p.replayed]
	for range 500 {
		p.w.lastID++
		d.wal = append(d.wal, record{id: p.w.lastID, tl: d.tl})
	}
	p.w.logfLocked("%s: replay follows timeline %d from the WAL archive", p.m.name, d.tl)
}

// hasSyncNames reports whether synchronous_standby_names is non-empty. It is empty only on a primary whose commits wait
// for no standby.
func hasSyncNames(c decide.Conf) bool {
	return c.Upstream != "" || c.Epoch.IsZero() || c.Sync.K > 0
}

// ActivateSyncCommit waits until the checkpointer has published synchronous_standby_names to the backends.
func (h executor) ActivateSyncCommit(ctx context.Context) error {
	if err := h.enter(ctx, 1, 5); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil || p.w.isRemoved(ruleSyncActive) {
		return err
	}
	return p.query(ctx, func() bool { return p.syncDefinedVersion >= p.syncNamesVersion })
}

// addSilentSender adds a walsender for a program that fetches WAL and never replies. The mutex is held.
func (p *proc) addSilentSender() {
	s := &sender{flushed: math.MaxInt} // A shutdown does not wait for this walsender.
	s.cancel = func() { delete(p.senders, s) }
	p.senders[s] = true
}
