package sim

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
)

// This file models a fast shutdown (SIGINT to the postmaster). Sessions are terminated and new connections are refused.
// A primary then writes the shutdown checkpoint, and exits once every walsender has exited or its standby has flushed
// that record.

var errStopping = errors.New("the database system is shutting down")

// These limits say how long the sentinel waits for a shutdown before it kills the server.
const (
	fastStopLimit      = 30 * time.Second
	immediateStopLimit = time.Second
)

// startFastShutdown starts a fast shutdown. The mutex is held.
func (p *proc) startFastShutdown() {
	if p.stopping || p.dead {
		return
	}
	p.stopping = true
	p.w.logfLocked("%s: fast shutdown started", p.m.name)
	p.endSessions()
	if r := p.receiver; r != nil && !p.primary {
		r.cancel()
	}
	p.w.checkSingleWriter(p.m)
	p.cond.Broadcast()
	p.w.background.Go(p.shutdown)
	p.w.background.Go(func() { p.parent.killIfStillRunning(p, fastStopLimit) })
}

// killIfStillRunning kills a server that has not stopped within the limit.
func (s *sentinel) killIfStillRunning(p *proc, limit time.Duration) {
	if sleep(p.ctx, limit) != nil {
		return
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	for s.frozen != nil {
		thawed := s.frozen
		p.w.mu.Unlock()
		select {
		case <-thawed:
		case <-p.w.ctx.Done():
		}
		p.w.mu.Lock()
		if p.w.ctx.Err() != nil {
			return
		}
	}
	if !s.dead {
		p.kill("killed after the shutdown timed out")
	}
}

// shutdown completes a fast shutdown. Like PostgreSQL, it records the shutdown checkpoint in the control file before it
// waits for the walsenders.
func (p *proc) shutdown() {
	if sleep(p.ctx, p.w.randDuration(5*time.Millisecond, 300*time.Millisecond)) != nil {
		return
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	written := func() bool { return p.m.hung == nil && len(p.pendingWrites) == 0 }
	if p.awaitFlush(p.ctx) != nil || p.await(p.ctx, written) != nil {
		return
	}
	if !p.primary {
		p.kill("stopped")
		return
	}
	d := p.s.dir
	p.w.lastID++
	d.wal = append(d.wal, record{id: p.w.lastID, tl: d.tl})
	at := len(d.wal)
	d.cleanShutdownAt = at
	p.w.logfLocked("%s: shutdown checkpoint on timeline %d at %s, %d walsenders", p.m.name, d.tl, lsn(at-1),
		len(p.senders))
	p.cond.Broadcast()
	gone := func() bool {
		for s := range p.senders {
			if s.flushed >= at {
				s.cancel()
			}
		}
		return len(p.senders) == 0
	}
	if p.await(p.ctx, gone) == nil {
		p.kill("clean shutdown")
	}
}

// query waits in a session until ok is true. It fails when a shutdown starts. The mutex is held.
func (p *proc) query(ctx context.Context, ok func() bool) error {
	if err := p.await(ctx, func() bool { return p.stopping || ok() }); err != nil {
		return err
	}
	if p.stopping {
		return errStopping
	}
	return nil
}

func (h executor) ReadShutdownState(ctx context.Context) (fsm.Timeline, fsm.LSN, bool, error) {
	if err := h.enter(ctx, 0, 5); err != nil {
		return 0, 0, false, err
	}
	defer h.leave()
	d := h.s.dir
	if d == nil {
		return 0, 0, false, errors.New("no data directory")
	}
	if d.cleanShutdownAt == 0 {
		return d.tl, 0, false, nil
	}
	return d.tl, lsn(d.cleanShutdownAt - 1), true, nil
}

func (h executor) EndSenders(ctx context.Context) error {
	if err := h.enter(ctx, 0, 5); err != nil {
		return err
	}
	defer h.leave()
	p := h.s.proc
	if p == nil {
		return nil
	}
	err := p.await(ctx, func() bool {
		for s := range p.senders {
			s.cancel()
		}
		return len(p.senders) == 0
	})
	if errors.Is(err, errGone) {
		return nil
	}
	return err
}
