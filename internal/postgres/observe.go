package postgres

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
)

// Observe implements agent.Postgres.
func (p *Postgres) Observe(ctx context.Context, r agent.Topology) agent.Observation {
	o := p.m.Monitor.Observe(ctx)
	aside := p.m.Data.AsidePaths()
	out := agent.Observation{
		PG:   decide.Postgres{Reachable: o.Reachable, Why: o.Reason, Refuses: o.Refused, InRecovery: o.InRecovery, Timeline: o.Timeline, LSN: o.CurrentLSN},
		Conf: p.effective(r, o), ReceiveLSN: o.ReceiveLSN, Version: int(o.Version), PendingRestart: o.PendingRestart, IsPendingStale: o.Stale,
		LowersLimits: o.LowersLimits, SetAsideCount: len(aside), SetAsidePaths: aside, Conditions: o.Conditions,
	}
	out.Conditions.Add(p.checkLogin(o), pgconf.FindExposure(o.Rules, r.Self, r.Proxies))
	if len(aside) > 0 && p.m.Data.AsideFull() {
		out.Conditions.Add(fsm.AsideLimitReached.With())
	}
	if !o.Reachable {
		return out
	}
	out.Slots, out.Flushed, out.SyncResets = seen(o.Slots), o.Flushed, o.SyncResets
	if o.InRecovery {
		out.PG.LSN = o.ReplayLSN
		out.PG.Settled = o.Settled && o.Receiver == nil
		out.PG.Waits, out.ApplyDelay = o.ReplayWaits, o.ReplayDelay
		out.Replay = agent.Replay{Paused: o.ReplayPaused, At: o.Replayed}
		out.PG.Streaming = streams(o)
		out.PG.SlotsWrong = memberSlotsDiffer(relaySlots(r), o)
		out.PG.Delayed = o.ReplayDelay != ""
		out.PG.EndTimeline, out.PG.End = p.delayedEnd(r, out.Conf, o)
		out.PG.CopySlots = p.restartForSlots(r)
		out.Conditions.Add(p.checkSlotCopies(r, o))
		out.PG.Starved = o.ReplayPaused && p.starved(ctx)
		out.PG.WALRemoved, out.PG.Refusal = p.unsent(ctx, r, out.Conf, o)
		out.PG.Archive, out.PG.Lacks = p.archive.Gives(), p.archive.Lacks(o.Position)
		return out
	}
	archived, failing := p.archive.Report()
	out.Archived = archived
	out.PG.Senders = memberSenders(r, o)
	out.PG.SyncOverridden = !matchesPairInForce(o.SyncNames, r.Group)
	out.PG.SlotsWrong = memberSlotsDiffer(memberSlots(r), o)
	out.Conditions.Add(decide.CheckPrimarySlots(p.reportedSlotView(r, o), pgconf.SlotPrefix)...)
	out.Conditions.Add(checkSubscriptions(r, o), failing)
	return out
}

// checkSlotCopies returns a condition if the promotion of this standby would lose permanent slots.
func (p *Postgres) checkSlotCopies(r agent.Topology, o pgmanager.Observation) fsm.Condition {
	if len(r.Group.Slots) == 0 {
		return fsm.Condition{}
	}
	l, err := p.m.State.Read()
	if err != nil {
		return fsm.Condition{} // it is told elsewhere
	}
	v := p.reportedSlotView(r, o)
	v.Ready = l.ReadySlots.NamesFor(r.Group.Epoch)
	return decide.CheckSlotCopies(v)
}

// checkSubscriptions returns a condition if apply workers do not wait for standbys, which is PostgreSQL's default. The
// publisher then discards rows that a failover may lose.
func checkSubscriptions(r agent.Topology, o pgmanager.Observation) fsm.Condition {
	if r.Group.Mode == fsm.Off || len(o.Unconfirmed) == 0 {
		return fsm.Condition{}
	}
	return fsm.SubscriptionsAsync.With(strings.Join(o.Unconfirmed, ", "))
}

// starved reports whether replay stopped because a limit is lower than where the log was written. Else an operator paused it.
func (p *Postgres) starved(ctx context.Context) bool {
	low, err := p.m.Settings.LimitsTooLow(ctx)
	if err != nil {
		p.log.Warn("could not find out why replay is paused", "error", err)
	}
	return low
}

// memberSenders are the members that stream under their name of this epoch and through their own slot: one name, one vote.
func memberSenders(r agent.Topology, o pgmanager.Observation) []decide.Sender {
	var out []decide.Sender
	for _, n := range r.Members {
		if n.ID == r.Self {
			continue
		}
		s := decide.Sender{Node: n.ID}
		if x, ok := senderOf(n.ID, r.Group.Epoch, o); ok {
			s.Streaming, s.Lag = true, int64(o.CurrentLSN)-int64(x.FlushLSN)
		}
		out = append(out, s)
	}
	return out
}

func senderOf(id fsm.NodeID, e fsm.Epoch, o pgmanager.Observation) (pgmanager.Sender, bool) {
	app, slot := pgconf.AppName(id, e), pgconf.SlotName(id)
	for _, x := range o.Senders {
		if x.AppName == app && x.SlotName == slot && x.State == "streaming" {
			return x, true
		}
	}
	return pgmanager.Sender{}, false
}

func memberSlotsDiffer(want []string, o pgmanager.Observation) bool {
	have := map[string]bool{}
	for _, s := range o.Slots {
		if len(s.Name) > len(pgconf.SlotPrefix) && s.Name[:len(pgconf.SlotPrefix)] == pgconf.SlotPrefix && s.Type == "physical" {
			have[s.Name] = s.WALStatus != "lost"
		}
	}
	for _, w := range want {
		if !have[w] {
			return true
		}
		delete(have, w)
	}
	for name := range have { // a stranger's, unless it is in use: that one is left alone until it is not
		for _, s := range o.Slots {
			if s.Name == name && !s.Active {
				return true
			}
		}
	}
	return false
}

// effective is what PostgreSQL is set to, in the group's terms: what was applied last if the effective values agree, and
// else what can be read from them.
func (p *Postgres) effective(r agent.Topology, o pgmanager.Observation) decide.Conf {
	p.mu.Lock()
	applied := p.applied
	p.mu.Unlock()
	if !o.Reachable {
		return applied
	}
	now := confFromConninfo(r, o.Conninfo)
	if streamSource(now) == streamSource(applied) && (now.Upstream == "" || now.Epoch == applied.Epoch) && syncNames(applied) == o.SyncNames {
		return applied
	}
	p.mu.Lock()
	if p.applied.Equal(applied) {
		p.loaded = false // somebody has set it otherwise since
	}
	if o.SyncNames == "" { // commits have stopped waiting, so an earlier checkpoint of Arm no longer counts
		p.armed = nil
	}
	p.mu.Unlock()
	now.Phase = decide.Closed
	return now
}

// confFromConninfo finds the node and the epoch that a standby follows.
func confFromConninfo(r agent.Topology, conninfo string) decide.Conf {
	ci, err := pgconf.ParseConninfo(conninfo)
	if err != nil || ci["host"] == "" {
		return decide.Conf{}
	}
	for _, n := range r.Members {
		host, port, err := splitAddress(n.Postgres)
		if err != nil || host != ci["host"] || strconv.Itoa(port) != ci["port"] {
			continue
		}
		c := decide.Conf{Upstream: n.ID}
		for _, g := range r.Group.Grants {
			if pgconf.AppName(r.Self, g.Epoch) == ci["application_name"] {
				c.Epoch = g.Epoch
				if ci["target_session_attrs"] == "standby" {
					c.Upstream, c.Via = g.Holder, n.ID
				}
			}
		}
		return c
	}
	return decide.Conf{Upstream: fsm.NodeID(net.JoinHostPort(ci["host"], ci["port"]))} // a server that is no member: to be left
}

// PassSyncBarrier implements agent.Postgres. (a) Every walsender that may release commits is gone, is new, or was seen with two newer reply times
// since the reload: it goes by the new list. (b) K of S have flushed a position read after that.
func (p *Postgres) PassSyncBarrier(ctx context.Context, r agent.Topology, c decide.Conf) error {
	if c.Sync.K == 0 {
		return nil
	}
	o := p.m.Monitor.Observe(ctx)
	if !o.Reachable {
		return fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
	}
	old := map[int]time.Time{}
	replies := map[int]int{}
	for _, s := range o.Senders {
		if mayReleaseCommits(r.Group, s) {
			old[s.PID] = s.ReplyTime
		}
	}
	var target fsm.LSN
	ready := len(old) == 0
	for {
		if target == 0 {
			lsn, err := p.m.Server.MarkWAL(ctx) // standbys answer it, an idle one would answer once a second only
			if err != nil {
				return err
			}
			if ready {
				target = lsn
			}
		}
		if o = p.m.Monitor.Observe(ctx); !o.Reachable {
			return fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
		}
		if o.SyncNames != syncNames(c) {
			return fmt.Errorf("synchronous_standby_names is %q, not %q", o.SyncNames, syncNames(c))
		}
		ready = ready || haveSendersReloaded(o.Senders, old, replies)
		if target != 0 && flushed(r, c, o, target) >= c.Sync.K {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(settlePoll):
		}
	}
}

// mayReleaseCommits reports whether a walsender may release commits: it does so only for a standby that stands in the list it goes by. That is one of the
// pairs in force, or what an adopted server was set to; which standbys it finds there PostgreSQL tells itself. Backups, pg_receivewal and
// subscribers reply when they like, and decide nothing.
func mayReleaseCommits(g fsm.Group, s pgmanager.Sender) bool {
	return s.SyncState != "async" || slices.ContainsFunc(g.Sync.Pairs, func(p fsm.Pair) bool {
		return slices.ContainsFunc(p.S, func(id fsm.NodeID) bool { return strings.EqualFold(s.AppName, pgconf.AppName(id, g.Epoch)) })
	})
}

// arming is a checkpoint under way, or done.
type arming struct {
	done chan struct{}
	err  error // once done is closed
}

// armLimit is longer than a checkpoint of the busiest server takes.
const armLimit = time.Hour

// ActivateSyncCommit implements agent.Postgres. On a busy server it takes longer than a caller waits: there is one checkpoint for all of them.
func (p *Postgres) ActivateSyncCommit(ctx context.Context) error {
	p.mu.Lock()
	a := p.armed
	if a == nil {
		a = &arming{done: make(chan struct{})}
		p.armed = a
		go p.arm(context.WithoutCancel(ctx), a)
	}
	p.mu.Unlock()
	select {
	case <-a.done:
		return a.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *Postgres) arm(ctx context.Context, a *arming) {
	ctx, cancel := context.WithTimeout(ctx, armLimit)
	defer cancel()
	a.err = p.m.Server.ArmSynchronousCommit(ctx)
	if a.err != nil {
		p.mu.Lock()
		if p.armed == a {
			p.armed = nil
		}
		p.mu.Unlock()
	}
	close(a.done)
}

func haveSendersReloaded(senders []pgmanager.Sender, old map[int]time.Time, replies map[int]int) bool {
	ok := true
	for _, s := range senders {
		before, known := old[s.PID]
		if !known {
			continue
		}
		if !s.ReplyTime.Equal(before) {
			old[s.PID] = s.ReplyTime
			replies[s.PID]++
		}
		ok = ok && replies[s.PID] >= 2
	}
	return ok
}

func flushed(r agent.Topology, c decide.Conf, o pgmanager.Observation, target fsm.LSN) (n int) {
	for _, id := range c.Sync.S {
		if x, ok := senderOf(id, r.Group.Epoch, o); ok && x.FlushLSN >= target {
			n++
		}
	}
	return n
}
