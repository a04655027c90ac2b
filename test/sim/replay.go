package sim

import (
	"context"
	"math"
	"time"

	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// A standby flushes what it receives, and replays it when it can: sessions that read there may be in the way, or a delay that was asked for.

// hold keeps replay from going on. The mutex is held.
func (p *proc) hold(long time.Duration, reader bool) {
	if p.primary {
		return
	}
	p.held, p.reader = time.Now().Add(long), reader
}

// waits says what replay waits for; a server that is set up as primary has no delay. The mutex is held.
func (p *proc) waits() string {
	switch {
	case !time.Now().Before(p.held):
		return ""
	case p.reader:
		return "a session reads"
	case p.conf.Upstream == "" && !p.conf.Epoch.IsZero():
		return ""
	}
	return "a delay"
}

// UnblockReplay ends the sessions that are in the way.
func (h executor) UnblockReplay(ctx context.Context) error {
	if err := h.enter(ctx, 1, 10); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.answering(ctx)
	if err == nil && p.reader {
		p.held = time.Time{}
	}
	return err
}

// FindWALEnd does not ask how far replay has come.
func (h executor) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
	if err := h.enter(ctx, 0, 10); err != nil {
		return agent.WALEnd{}, err
	}
	defer h.leave()
	p, err := h.answering(ctx)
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
	return agent.WALEnd{Timeline: timeline, LSN: lsn(len(d.wal)), Extent: h.s.walExtent(), ReplayBlocker: p.waits()}, nil
}

// stray leads replay away from what was flushed, once, when the machine is told to: with another branch of the history in a WAL archive,
// recovery may take that one where it leaves ours. The mutex is held.
func (p *proc) stray() {
	d := p.s.dir
	if !p.m.astray {
		return
	}
	p.m.astray = false
	d.history = append(d.history, fork{d.tl, p.replayed})
	d.known++
	d.tl = d.known
	d.wal = d.wal[:p.replayed:p.replayed]
	for range 500 {
		p.w.lastID++
		d.wal = append(d.wal, record{id: p.w.lastID, tl: d.tl})
	}
	p.w.noteLocked("%s: replay goes on with timeline %d of an archive", p.m.name, d.tl)
}

// named: there is a name in synchronous_standby_names. Only a primary whose commits wait for no standby has none.
func named(c decide.Conf) bool {
	return c.Upstream != "" || c.Epoch.IsZero() || c.Sync.K > 0
}

// ActivateSyncCommit waits until the checkpointer has told the backends of the names.
func (h executor) ActivateSyncCommit(ctx context.Context) error {
	if err := h.enter(ctx, 1, 5); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.answering(ctx)
	if err != nil || p.w.lacks(ruleArmed) {
		return err
	}
	return p.query(ctx, func() bool { return p.defVer >= p.turned })
}

// tap adds a walsender of a program that fetches the log and never answers. The mutex is held.
func (p *proc) tap() {
	s := &sender{flushed: math.MaxInt} // a stop does not wait for it
	s.cancel = func() { delete(p.senders, s) }
	p.senders[s] = true
}
