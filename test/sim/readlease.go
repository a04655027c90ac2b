package sim

import (
	"cmp"
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/transport"
)

// RequestReadLease asks a standby by RPC.
func (c control) RequestReadLease(ctx context.Context, to fsm.Node, r decide.ReadLeaseRequest) error {
	c.p.gate.pass()
	defer c.p.gate.pass()
	ctx, cancel := context.WithTimeout(ctx, agent.RenewReadLease.Timeout)
	defer cancel()
	return c.p.client.Call(ctx, to.Peer, string(to.ID), agent.RenewReadLease.Name, r, &struct{}{})
}

func (p *process) onReadLeaseRequest(
	ctx context.Context, _ transport.Peer, r decide.ReadLeaseRequest,
) (struct{}, error) {
	p.gate.pass()
	return struct{}{}, p.agent.GrantReadLease(ctx, r)
}

// ReadLeaseLeft returns what the leader knows of the read lease, after any mutation.
func (l leadership) ReadLeaseLeft(g fsm.Group) (left time.Duration, isGivenUp bool) {
	left, isGivenUp = l.Leadership.ReadLeaseLeft(g)
	return left, isGivenUp || l.p.m.w.isRemoved(ruleReadLeaseWait)
}

func (c sentinelClient) SuspendServer() error {
	return c.signalServer(func(p *proc) {
		if !p.suspendedByAgent {
			p.w.group(p.m.group).suspensions++
		}
		p.suspendedByAgent = !p.w.isRemoved(ruleSuspension) && !p.w.isRemoved(ruleRevoke)
	})
}

func (c sentinelClient) ResumeServer() error {
	return c.signalServer(func(p *proc) { p.suspendedByAgent = false })
}

func (c sentinelClient) ResumeServerForShutdown() error {
	return c.signalServer(func(p *proc) {
		p.startFastShutdown()
		p.suspendedByAgent = false
	})
}

// signalServer calls change with the mutex held, if the server runs. It does not wait for the sentinel.
func (c sentinelClient) signalServer(change func(*proc)) error {
	c.g.pass()
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	if p := c.m.server.proc; p != nil && !p.dead {
		change(p)
		p.cond.Broadcast()
	}
	return nil
}

// enforcesReadLease reports whether the machine meets the assumption of the read lease: its agent runs, and has not
// just been started or thawed. The mutex is held.
func (m *machine) enforcesReadLease() bool {
	p := m.agent
	if p == nil || p.ctx.Err() != nil || m.sentinel.dead {
		return false
	}
	p.gate.mu.Lock()
	defer p.gate.mu.Unlock()
	return p.gate.closed == nil && time.Since(p.gate.openedAt) > decide.ReadLeaseMargin &&
		time.Since(p.startedAt) > cmp.Or(m.w.ttl, ttl)
}
