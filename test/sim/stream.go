package sim

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// sender is a walsender. It uses its own copy of the configuration until it processes a reload.
type sender struct {
	node    fsm.NodeID
	epoch   fsm.Epoch
	conf    decide.Conf
	next    *decide.Conf // a reload that the walsender has not processed yet
	lag     int          // the replies that precede the reload: 0 or 1
	flushed int
	relayed bool // it serves a cascading standby
	replies int  // the number of replies received
	cancel  context.CancelFunc
}

func (s *sender) isSynchronous() bool { return s.conf.Epoch == s.epoch && s.conf.Sync.Has(s.node) }

type batch struct {
	recs    []record
	from    int
	prev    uint64 // the id of the preceding record
	history []fork
	epoch   fsm.Epoch // the epoch of the sending server
}

type reply struct{ flushed int }

const (
	statusEvery     = time.Second
	receiverTimeout = 3 * time.Second
	senderTimeout   = 30 * time.Second
)

// walsender serves one standby through its slot.
func (p *proc) walsender(c net.Conn, h hello) {
	p.w.mu.Lock()
	d := p.s.dir
	why, relayed := "", h.kind == "cascade"
	switch {
	case p.stopping:
		why = errStopping.Error()
	case p.primary == relayed:
		why = "server does not match target_session_attrs"
	case relayed && d.relays[h.node] != h.epoch, !relayed && !d.slots[h.node]:
		why = "replication slot does not exist"
	case p.slotBusy(h.node):
		why = "replication slot is active"
	case !d.serves(h.tl, h.have):
		why = "requested starting point is not in this server's history"
	}
	if why != "" {
		p.w.mu.Unlock()
		_ = p.w.send(c, refusal{why})
		return
	}
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	s := &sender{node: h.node, epoch: h.epoch, conf: p.conf, cancel: cancel, relayed: relayed}
	p.senders[s] = true
	p.w.mu.Unlock()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	p.w.background.Go(func() { p.processReplies(ctx, c, s) })
	sent := h.have
	for {
		p.w.mu.Lock()
		err := p.awaitNewWAL(ctx, sent)
		if err != nil {
			delete(p.senders, s)
			p.cond.Broadcast()
			p.w.mu.Unlock()
			_ = c.Close()
			return
		}
		b := batch{
			recs:    slices.Clone(p.s.dir.wal[min(sent, len(p.s.dir.wal)):]),
			from:    sent,
			history: append(slices.Clone(p.s.dir.history), fork{p.s.dir.tl, 0}),
			epoch:   p.epoch,
		}
		rate := p.w.byID(h.node).walRate
		if rate > 0 {
			b.recs = b.recs[:min(len(b.recs), rate)]
		}
		if relayed && len(b.recs) > 0 && h.epoch.Less(p.conf.Epoch) && ctx.Err() == nil {
			p.w.violate("group %d: %s, in epoch %s, relays WAL to a standby of epoch %s",
				p.m.group, p.m.name, p.conf.Epoch, h.epoch)
		}
		if sent > 0 {
			b.prev = p.s.dir.wal[sent-1].id
		}
		sent += len(b.recs)
		p.w.mu.Unlock()
		if p.w.send(c, b) != nil {
			cancel()
		}
		if rate > 0 {
			_ = sleep(ctx, time.Duration(len(b.recs))*time.Second/time.Duration(rate))
		}
	}
}

func (p *proc) slotBusy(id fsm.NodeID) bool {
	for s := range p.senders {
		if s.node == id {
			return true
		}
	}
	return false
}

// awaitNewWAL waits until there are more than sent records, or a keepalive is due. The mutex is held.
func (p *proc) awaitNewWAL(ctx context.Context, sent int) error {
	tctx, cancel := context.WithTimeout(ctx, statusEvery)
	defer cancel()
	err := p.await(tctx, func() bool { return len(p.s.dir.wal) > sent })
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return p.await(ctx, always)
	}
	return err
}

// processReplies processes a standby's replies. The first reply after a reload may still be evaluated with the old
// configuration.
func (p *proc) processReplies(ctx context.Context, c net.Conn, s *sender) {
	defer s.cancel()
	for ctx.Err() == nil {
		v, err := p.w.receive(c, senderTimeout)
		r, ok := v.(reply)
		if err != nil || !ok {
			return
		}
		p.w.mu.Lock()
		if p.await(ctx, always) != nil {
			p.w.mu.Unlock()
			return
		}
		if s.next != nil && s.lag == 0 {
			s.conf, s.next = *s.next, nil
		}
		s.lag = 0
		s.flushed = max(s.flushed, r.flushed)
		s.replies++
		p.releaseCommits(s)
		p.cond.Broadcast()
		p.w.mu.Unlock()
	}
}

// releaseCommits releases the waiting commits that are replicated according to the configuration of s. The mutex is
// held.
func (p *proc) releaseCommits(s *sender) {
	if !p.primary || !s.isSynchronous() {
		return
	}
	var voters []*sender
	for o := range p.senders {
		if o.isSynchronous() {
			voters = append(voters, o)
		}
	}
	k := s.conf.Sync.K
	if k == 0 || len(voters) < k {
		return
	}
	if s.conf.Order == nil { // ANY k: the k standbys with the most WAL
		slices.SortFunc(voters, func(a, b *sender) int { return b.flushed - a.flushed })
	} else { // FIRST k: the first k connected standbys in the list
		at := func(x *sender) int { return slices.Index(s.conf.Order, x.node) }
		slices.SortFunc(voters, func(a, b *sender) int { return at(a) - at(b) })
	}
	least := voters[0].flushed
	for _, o := range voters[:k] {
		least = min(least, o.flushed)
	}
	p.synced = max(p.synced, least)
}

// receiver is a walreceiver, with the configuration at its start.
type receiver struct {
	conf      decide.Conf
	cancel    context.CancelFunc
	streaming bool
}

// startReceiver starts a walreceiver if the configuration names an upstream. The mutex is held.
func (p *proc) startReceiver(conf decide.Conf) {
	if conf.Upstream == "" || p.receiver != nil || p.primary || p.stopping {
		return
	}
	ctx, cancel := context.WithCancel(p.ctx)
	r := &receiver{conf: conf, cancel: cancel}
	p.receiver = r
	p.w.background.Go(func() {
		why := p.streamWAL(ctx, r)
		cancel()
		_ = sleep(p.ctx, p.w.randDuration(0, 30*time.Millisecond)) // The process takes a moment to exit.
		p.w.mu.Lock()
		defer p.w.mu.Unlock()
		if why != p.m.lastReceiverExit {
			p.w.logfLocked("%s: walreceiver of epoch %s from %s exited: %s", p.m.name, conf.Epoch, conf.Upstream, why)
		}
		p.m.lastReceiverExit = why
		if p.receiver == r {
			p.receiver = nil
		}
		p.cond.Broadcast()
	})
}

// streamWAL connects with the credential of the walreceiver's epoch and streams WAL. It returns the reason why
// streaming ended.
func (p *proc) streamWAL(ctx context.Context, r *receiver) string {
	if err := sleep(ctx, p.w.randDuration(0, 20*time.Millisecond)); err != nil {
		return "terminated"
	}
	p.w.mu.Lock()
	up := p.w.byID(source(r.conf))
	may := p.s.credentials[r.conf.Epoch]
	h := hello{kind: "replication", node: p.m.id, epoch: r.conf.Epoch, tl: p.s.dir.tl, have: len(p.s.dir.wal)}
	p.w.mu.Unlock()
	if r.conf.Via != "" {
		h.kind = "cascade"
	}
	if !may || up == nil {
		return "no credential"
	}
	dctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := p.w.net.Host(p.m.pgHost).Dial(dctx, up.pgHost+":5432")
	if err != nil {
		return "not connected"
	}
	defer func() { _ = c.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	if p.w.send(c, h) != nil {
		return "connection lost"
	}
	lastMessage := time.Now()
	for {
		v, err := p.w.receive(c, statusEvery)
		switch {
		case ctx.Err() != nil:
			return "terminated"
		case errors.Is(err, os.ErrDeadlineExceeded) && time.Since(lastMessage) < receiverTimeout:
		case err != nil:
			return "connection lost"
		default:
			lastMessage = time.Now()
			b, ok := v.(batch)
			if !ok {
				return v.(refusal).why
			}
			if err := p.flush(ctx, r, b); err != nil {
				return "terminated"
			}
		}
		p.w.mu.Lock()
		err = p.await(ctx, always)
		msg := reply{len(p.s.dir.wal)}
		p.w.mu.Unlock()
		if err != nil || p.w.send(c, msg) != nil {
			return "connection lost"
		}
	}
}

// flush writes a batch of received WAL. PostgreSQL may not detect a different history with the same timeline numbers,
// so flush reports it as a violation.
//
// The exception is an upstream that is the primary of a newer epoch than this standby follows. The standby's agent has
// then not seen that epoch, or is not running. No commit depends on such a standby, and its agent will clone it. Until
// then, only the link from each record to its predecessor protects it.
func (p *proc) flush(ctx context.Context, r *receiver, b batch) error {
	if p.w.chance(0.3) {
		if err := sleep(ctx, p.w.randDuration(0, 20*time.Millisecond)); err != nil {
			return err
		}
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	d := p.s.dir
	if err := p.await(ctx, always); err != nil {
		return err
	}
	r.streaming = true
	if b.from != len(d.wal) || (b.from > 0 && d.wal[b.from-1].id != b.prev) {
		if r.conf.Epoch.Less(b.epoch) {
			return errGone
		}
		p.w.violate("group %d: %s streams from %s, which has a different history (timeline %d, %d records)",
			p.m.group, p.m.name, r.conf.Upstream, d.tl, len(d.wal))
		return errGone
	}
	if len(b.recs) == 0 && p.m.flushTime.Load() > 0 { // A keepalive needs no flush.
		return nil
	}
	err := p.write(p.ctx, func() {
		d.append(b.recs, b.history)
		if p.w.replaysAtOnce {
			p.replayed = len(d.wal)
		}
		p.s.isOlderCopy = false // A batch extends to the end of the upstream's WAL.
		p.s.hasLostWAL, p.s.expectedWAL = false, 0
	})
	p.cond.Broadcast()
	return err
}
