package agent

import (
	"context"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// partingLimit bounds the keepalives that a leaving agent still sends, until one is answered.
const partingLimit = time.Second

// keepalives renews the lease and reports, on the leader's grid. It stops renewing while the sentinel is silent: a lease
// that no sentinel could fence must run out.
func (a *Agent) keepalives(ctx context.Context) {
	next := time.Now()
	for {
		t := time.NewTimer(time.Until(next))
		select {
		case <-ctx.Done():
			t.Stop()
			a.part(context.WithoutCancel(ctx))
			return
		case <-a.poke:
			t.Stop()
			if !a.unanswered() {
				continue
			}
		case <-a.opened:
			t.Stop()
		case <-a.news:
			t.Stop()
			if soon := time.Now().Add(a.interval() / 2); soon.Before(next) {
				next = soon // never later: a busy node must not put its keepalive off for ever
			}
			continue
		case <-t.C:
		}
		in, _ := a.beat(ctx)
		next = time.Now().Add(in)
	}
}

// part renews the lease once more: the next agent has the whole of it to begin in.
func (a *Agent) part(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, partingLimit)
	defer cancel()
	for {
		again, answered := a.beat(ctx)
		if answered {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(again):
		}
	}
}

// unanswered reports whether the state has given us a lease that no keepalive has confirmed yet.
func (a *Agent) unanswered() bool {
	s := a.cfg.Control.State()
	instance := a.cfg.Sentinel.Instance()
	l := s.Groups[s.Nodes[a.cfg.Self].Group].Lease
	return l.Holder == a.cfg.Self && l.Instance == instance && !l.Revoked && a.lease.timeLeft(instance, l.Epoch, a.cfg.Clock()) <= 0
}

func (a *Agent) interval() time.Duration {
	ttl := a.cfg.Control.State().Cluster.Settings.TTL
	if ttl == 0 {
		ttl = fsm.DefaultSettings().TTL
	}
	return lease.Interval(ttl)
}

// beat sends one keepalive and says when to send the next, and whether it was answered.
func (a *Agent) beat(ctx context.Context) (next time.Duration, answered bool) {
	s := a.cfg.Control.State()
	n, member := s.Nodes[a.cfg.Self]
	every := a.interval()
	if !member {
		return every, true
	}
	instance := a.cfg.Sentinel.Instance()
	b := lease.Keepalive{Node: a.cfg.Self, Instance: instance, Group: n.Group, Report: n.Report}
	if snap := a.view.Load(); snap != nil {
		b.Report = a.withFault(snap.Report) // the loop may hang with the disk
	}
	l := s.Groups[n.Group].Lease
	if l.Holder == a.cfg.Self && l.Instance == instance && a.sentinelAnswers() {
		b.Epoch = l.Epoch
	}
	patience := 2 * every
	if s.Large() { // giving up closes the connection, and a handshake costs a busy leader more than many keepalives
		patience = s.Cluster.Settings.TTL / 4
	}
	sent := a.cfg.Clock()
	actx, cancel := context.WithTimeout(ctx, patience)
	ans, err := a.cfg.Control.Keepalive(actx, b)
	cancel()
	if err != nil {
		a.cfg.Log.Debug("keepalive not answered", "error", err)
		return every / 5, false
	}
	if ans.Removed && a.removed.CompareAndSwap(false, true) {
		nudge(a.wake)
	}
	a.present(ans.Present)
	if ans.Held {
		if until, moved := a.lease.renew(sent, instance, ans); moved {
			a.renewed(ctx, ans.Lease.Epoch, until)
		}
	}
	next = every
	if ans.NextIn > 0 && ans.NextIn <= 2*every {
		next = ans.NextIn
	}
	if b.Epoch.IsZero() {
		next += every // nothing to renew: half as often is enough to be known alive
	}
	return next, true
}

func (a *Agent) sentinelAnswers() bool {
	st := a.sentinel.get()
	return st.Connected && st.Silent < decide.SentinelSilence
}

// renewed hands the new deadline to the sentinel, and wakes the loop when it is the first of its epoch.
func (a *Agent) renewed(ctx context.Context, e fsm.Epoch, until lease.Stamp) {
	dctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := a.cfg.Sentinel.SetDeadline(dctx, e, until); err != nil {
		a.cfg.Log.Warn("hand the deadline to the sentinel", "epoch", e.String(), "error", err)
	}
	if snap := a.view.Load(); snap == nil || snap.View.LeaseLeft <= 0 {
		nudge(a.wake)
	}
}
