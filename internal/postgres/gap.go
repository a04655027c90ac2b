package postgres

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
)

const (
	// askEvery is how long a standby waits for its stream before it asks the primary for the log, and between two questions.
	askEvery = time.Second
	askLimit = 5 * time.Second
)

// stall is what a standby that gets no log knows of its primary.
type stall struct {
	from         fsm.NodeID // whom it follows
	at           fsm.LSN    // end of what it has
	next         time.Time  // when to ask
	isWALRemoved bool       // the answer: what it needs next is gone
	refusal      string     // why the primary sends it nothing; empty: nothing is known
}

// update takes in where the standby stands without a stream, and says whether to ask the primary now.
func (g *stall) update(from fsm.NodeID, at fsm.LSN, now time.Time) (ask bool) {
	if g.from != from || g.at != at || g.next.IsZero() {
		*g = stall{from: from, at: at, next: now.Add(askEvery)}
	}
	if now.Before(g.next) {
		return false
	}
	g.next = now.Add(askLimit + askEvery) // until it has answered
	return true
}

// recordAnswer takes in what the primary said to a standby at that position.
func (g *stall) recordAnswer(from fsm.NodeID, at fsm.LSN, removed bool, refusal string, now time.Time) {
	if g.from == from && g.at == at {
		g.isWALRemoved, g.refusal, g.next = removed, refusal, now.Add(askEvery)
	}
}

// unsent reports whether the primary said that it no longer has the log which this standby needs next, or else why it sends nothing. It is asked
// beside the loop, and only by a standby that waits for more and gets nothing.
func (p *Postgres) unsent(ctx context.Context, r agent.Topology, c decide.Conf, o pgmanager.Observation) (removed bool, refusal string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.Upstream == "" || c.NoStream || streams(o) {
		return false, "" // a receiver says so for a moment, too, before it is refused: what is known stays
	}
	from, ok := member(r, c.Upstream)
	if ok && (o.Settled || o.Torn) && p.gap.update(c.Upstream, o.Position, time.Now()) {
		go p.askForWAL(context.WithoutCancel(ctx), from, o)
	}
	if p.gap.from != c.Upstream || p.gap.at != o.Position {
		return false, ""
	}
	return p.gap.isWALRemoved, p.gap.refusal
}

// streams reports whether a standby gets its primary's log. A receiver of a torn log only says so.
func streams(o pgmanager.Observation) bool {
	return o.Receiver != nil && o.Receiver.Status == "streaming" && !o.Torn
}

func (p *Postgres) askForWAL(ctx context.Context, from fsm.Node, o pgmanager.Observation) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	up, err := p.source(from, fsm.Epoch{})
	kept, refusal := true, ""
	switch {
	case err != nil:
	case o.Torn:
		refusal = fmt.Sprintf("the WAL here ends within a record of a server that died, and %s has yet to come to %s", from.Name, o.Receiver.StartLSN)
		err = pgmanager.EndSegment(ctx, p.m.Sessions, up, o.Receiver.StartLSN)
	default:
		refusal = pgmanager.ProbeReplication(ctx, p.m.Sessions, up)
		kept, err = pgmanager.KeepsWAL(ctx, p.m.Sessions, up, o.Position)
	}
	if err != nil {
		p.log.Debug("could not check whether the primary has the WAL that this node needs", "error", err)
		kept = true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gap.recordAnswer(from.ID, o.Position, !kept, refusal, time.Now())
}

func member(r agent.Topology, id fsm.NodeID) (fsm.Node, bool) {
	for _, n := range r.Members {
		if n.ID == id {
			return n, true
		}
	}
	return fsm.Node{}, false
}
