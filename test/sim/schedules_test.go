package sim

import (
	"context"
	"errors"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// This file has the schedules of TestMutations. Each creates the situation that one rule protects against. The general
// checks of the simulation detect the failure, except in renewFromSecondSentinel and hangPrimaryDisk, which have their
// own checks.

// eventually reports whether ok becomes true in time. It calls ok every millisecond, with the mutex held.
func (s *scene) soon(within time.Duration, ok func() bool) bool {
	for end := time.Now().Add(within); time.Now().Before(end); {
		s.w.mu.Lock()
		yes := ok()
		s.w.mu.Unlock()
		if yes {
			return true
		}
		if pause(s.ctx, time.Millisecond) != nil {
			return false
		}
	}
	return false
}

// powerOffFor powers a machine off for a fixed time.
func (s *scene) down(m *machine, long time.Duration) { s.powerCut(m, long) }

// disconnect isolates a machine until the returned function is called.
func (s *scene) away(m *machine) (back func()) {
	s.take(m, "cut off")
	s.isolate(m, true)
	return func() { s.isolate(m, false); s.free(m) }
}

// suspendAgent suspends a machine's agent until the returned function is called. The sentinel and the server keep
// running.
func (s *scene) asleep(m *machine) (wake func()) {
	p := m.agent
	s.w.note("FAULT %s: agent suspended", m.name)
	p.gate.shut()
	s.w.net.Freeze(m.host)
	return func() {
		s.w.net.Thaw(m.host)
		p.gate.open()
		s.w.note("REPAIRED %s: agent resumed", m.name)
	}
}

func (s *scene) lag(from, to *machine, d time.Duration) { s.w.net.SetDelay(from.pgHost, to.pgHost, d) }

// awaitPromotion reports whether m's server becomes a primary within five seconds.
func (s *scene) awaitPromotion(m *machine) bool {
	return s.soon(5*time.Second, func() bool { return m.server.proc != nil && m.server.proc.primary })
}

func (s *scene) group0() []*machine {
	var out []*machine
	for _, m := range s.w.machines {
		if m.group == 0 {
			out = append(out, m)
		}
	}
	return out
}

// loseLeaderDuringInitDB fails the Raft leader and the node that is initializing a new group. The next leader has
// applied no Raft log entries for a while.
func (s *scene) secondBeginner() string {
	w, leader := s.w, s.w.leader()
	others := []*machine{s.old, s.to}
	for i, m := range others {
		if m == leader {
			_, standbys := s.cast(0)
			others[i] = standbys[0]
			if standbys[0] == leader {
				others[i] = standbys[1]
			}
		}
	}
	var hosts []*machine
	for range 2 {
		w.mu.Lock()
		m, err := w.addMachine(1)
		w.mu.Unlock()
		if err != nil {
			return err.Error()
		}
		res, err := control{leader.agent}.Submit(s.ctx, fsm.Join{Node: m.node(), Token: "t"})
		if err != nil || !res.OK {
			return "join: " + res.Reason
		}
		hosts = append(hosts, m)
	}
	_ = pause(s.ctx, 500*time.Millisecond)
	var resumes []func()
	for _, m := range others {
		resumes = append(resumes, m.agent.stall())
	}
	for _, m := range hosts {
		if err := m.startAgent(nil); err != nil {
			return err.Error()
		}
	}
	initializer := hosts[0]
	if !s.soon(20*time.Second, func() bool { return hosts[0].server.dir != nil || hosts[1].server.dir != nil }) {
		return "no node initialized the new group"
	}
	if hosts[1].server.dir != nil {
		initializer = hosts[1]
	}
	back := s.away(initializer)
	s.down(leader, 25*time.Second)
	_ = pause(s.ctx, 15*time.Second)
	for _, f := range resumes {
		f()
	}
	_ = pause(s.ctx, 5*time.Second)
	back()
	w.mu.Lock()
	w.group(1)
	w.mu.Unlock()
	return ""
}

// isolatePrimaryAndKillLeader isolates the primary and restarts the Raft leader's agent.
func (s *scene) newLeader() string {
	back := s.away(s.old)
	leader := s.w.leader()
	leader.agent.kill()
	_ = pause(s.ctx, s.w.draw(100*time.Millisecond, 400*time.Millisecond))
	s.restart(leader)
	_ = pause(s.ctx, 12*time.Second)
	back()
	return ""
}

// deliverLateRelease delivers an isolated primary's Release after another node holds the next epoch, while that node's
// agent is suspended.
func (s *scene) lateRelease() string {
	before, _ := s.w.lease(0)
	back := s.away(s.old)
	s.killPostgres(s.old)
	next := s.nextHolder(0, before, 15*time.Second)
	if next == nil || !s.awaitPromotion(next) {
		return ""
	}
	for end := time.Now().Add(time.Minute); s.w.leader() == next && time.Now().Before(end); {
		_ = pause(s.ctx, time.Second)
	}
	wake := s.asleep(next)
	back()
	for err := errors.New("not sent"); err != nil && s.ctx.Err() == nil; {
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		release := fsm.Release{Group: 0, Epoch: before, Reason: fsm.Quote("delayed by the partition")}
		_, err = control{s.old.agent}.Submit(ctx, release)
		cancel()
	}
	_ = pause(s.ctx, 6*time.Second)
	wake()
	return ""
}

// renewFromSecondSentinel sends keepalives with the primary's identity but another sentinel instance, as a cloned
// machine would.
func (s *scene) twin() string {
	e, m := s.w.lease(0)
	for range 20 {
		_ = pause(s.ctx, s.w.draw(50*time.Millisecond, 500*time.Millisecond))
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		a, err := control{m.agent}.Keepalive(ctx, lease.Keepalive{Node: m.id, Instance: "twin", Epoch: e})
		cancel()
		if err == nil && a.Held {
			s.w.mu.Lock()
			s.w.violate("two sentinels hold epoch %s", e)
			s.w.mu.Unlock()
			return ""
		}
	}
	return ""
}

// requestFailover submits an operator's failover to the candidate.
func (s *scene) failedOver() string {
	op := fsm.Operation{Kind: fsm.Failover, To: s.to.id, By: fsm.UserAuthor("test"), At: time.Now()}
	if err := s.submit(s.to, 0, op); err != nil {
		return "refused: " + err.Error()
	}
	_ = pause(s.ctx, 12*time.Second)
	return ""
}

// shrinkToLaggingStandby fails the standby that acknowledges commits, so that the synchronous set shrinks to a standby
// that lags by seconds. Then it fails the primary.
func (s *scene) shrunk() string {
	_, standbys := s.cast(0)
	behind, current := standbys[0], standbys[1]
	// The delay grows in steps, so that the walreceiver does not time out.
	for lag := 2 * time.Second; lag <= 8*time.Second; lag += 2 * time.Second {
		s.lag(s.old, behind, lag)
		_ = pause(s.ctx, 2200*time.Millisecond)
	}
	s.killPostgres(current) // The primary notices this immediately.
	_ = pause(s.ctx, 10*time.Millisecond)
	s.down(current, 30*time.Second)
	for range 4000 {
		if p := s.w.newest().Sync.Target(); !p.Has(current.id) || pause(s.ctx, time.Millisecond) != nil {
			break
		}
	}
	_ = pause(s.ctx, s.w.draw(50*time.Millisecond, 300*time.Millisecond))
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	s.lag(s.old, behind, time.Millisecond)
	return ""
}

// loseSuccessorAfterGrant fails the primary, and then its successor just after the successor is granted the lease. The
// third node lags throughout.
func (s *scene) passedOn() string {
	_, standbys := s.cast(0)
	behind := standbys[0]
	s.lag(s.old, behind, 2*time.Second)
	_ = pause(s.ctx, s.w.draw(1800*time.Millisecond, 2600*time.Millisecond))
	before, _ := s.w.lease(0)
	s.down(s.old, 40*time.Second)
	next := s.nextHolder(0, before, 15*time.Second)
	if next == nil || next == behind {
		return ""
	}
	s.down(next, 30*time.Second)
	_ = pause(s.ctx, 15*time.Second)
	s.lag(s.old, behind, time.Millisecond)
	return ""
}

// thawFormerPrimary freezes the primary's machine and its clocks until another node has the lease, and then resumes the
// server without its agent. The other standby has promised the new epoch, and its agent is suspended at the grant.
func (s *scene) sleeper() string {
	for range 12 { // Move Raft leadership out of the group, because the leader must not be suspended.
		l := s.w.leader()
		if l.group != s.old.group {
			break
		}
		wake := s.asleep(l)
		_ = pause(s.ctx, 3*time.Second)
		wake()
		_ = pause(s.ctx, 3*time.Second)
	}
	s.old, _ = s.cast(0)
	if why := s.w.converge(2, 60*time.Second); why != "" {
		return why
	}
	before, _ := s.w.lease(0)
	at, p := time.Now(), s.old
	wakeOld := s.asleep(p)
	s.stopMachine(p)
	var suspended []*machine
	s.w.mu.Lock()
	s.w.watching = append(s.w.watching, func(next *fsm.State) bool {
		g := next.Groups[0]
		for _, m := range s.group0() {
			if before.Less(g.Epoch) && m != p && m.id != g.LastHolder {
				m.agent.gate.shut()
				s.w.net.Freeze(m.host)
				suspended = append(suspended, m)
			}
		}
		return before.Less(g.Epoch)
	})
	s.w.mu.Unlock()
	if s.nextHolder(0, before, 15*time.Second) == nil {
		return ""
	}
	p.lost.Add(int64(time.Since(at)))
	s.w.mu.Lock()
	p.frozen = false
	p.sentinel.thaw()
	if r := p.server.proc; r != nil {
		r.cond.Broadcast()
	}
	s.w.mu.Unlock()
	s.w.net.Thaw(p.pgHost)
	_ = pause(s.ctx, 4*time.Second)
	wakeOld()
	for _, m := range suspended {
		s.w.net.Thaw(m.host)
		m.agent.gate.open()
	}
	return ""
}

// reuseTimelineNumber makes two successors of one primary choose the same timeline number. The first is isolated before
// it can report its timeline.
func (s *scene) sameNumber() string {
	before, _ := s.w.lease(0)
	s.down(s.old, 30*time.Second)
	next := s.nextHolder(0, before, 15*time.Second)
	if next == nil || !s.awaitPromotion(next) {
		return ""
	}
	back := s.away(next)
	_ = pause(s.ctx, 15*time.Second)
	back()
	return ""
}

// readBeforeReplication leaves the primary's last writes on only one standby. That standby is promoted, serves a read,
// and fails before the others have the writes.
func (s *scene) seenTooSoon() string {
	members := s.group0()
	ahead := s.to
	for _, a := range members {
		for _, b := range members {
			if a != b && b != ahead {
				s.lag(a, b, 2500*time.Millisecond)
			}
		}
	}
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 2*time.Second))
	before, _ := s.w.lease(0)
	s.down(s.old, 40*time.Second)
	next := s.nextHolder(0, before, 15*time.Second)
	if next == ahead && s.awaitPromotion(ahead) {
		s.glance(ahead)
		s.down(ahead, 30*time.Second)
	}
	_ = pause(s.ctx, 15*time.Second)
	for _, a := range members {
		for _, b := range members {
			s.lag(a, b, 500*time.Microsecond)
		}
	}
	return ""
}

// readOnce reads from a server as soon as it accepts clients, and stops trying after 800 ms.
func (s *scene) glance(at *machine) {
	c := &client{w: s.w, host: "c0", group: 0}
	for end := time.Now().Add(800 * time.Millisecond); time.Now().Before(end); {
		if _, err := c.try(s.ctx, at, read{}); err == nil {
			break
		}
		_ = pause(s.ctx, 10*time.Millisecond)
	}
	c.drop()
}

// readAfterCleanShutdown shuts the primary down cleanly with writes that only its successor has. A client reads them on
// the successor, and then both nodes fail.
func (s *scene) readAtTheEnd() string {
	members, ahead := s.group0(), s.to
	slow := func(d time.Duration) {
		for _, a := range members {
			for _, b := range members {
				if a != b && b != ahead {
					s.lag(a, b, d)
				}
			}
		}
	}
	slow(4 * time.Second)
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 2*time.Second))
	before, _ := s.w.lease(0)
	op := fsm.Operation{Kind: fsm.Switchover, To: ahead.id, By: fsm.UserAuthor("me"), At: time.Now()}
	if err := s.submit(s.w.leader(), 0, op); err != nil {
		return err.Error()
	}
	if s.nextHolder(0, before, 15*time.Second) == ahead && s.awaitPromotion(ahead) {
		s.glance(ahead)
		s.down(ahead, 30*time.Second)
		s.down(s.old, 30*time.Second)
	}
	_ = pause(s.ctx, 15*time.Second)
	slow(500 * time.Microsecond)
	return ""
}

// suspendPrimaryAgent suspends the primary's agent, so that only the sentinel enforces the lease while PostgreSQL is
// slow to exit.
func (s *scene) deadAgent() string {
	wake := s.asleep(s.old)
	_ = pause(s.ctx, 9*time.Second)
	wake()
	return ""
}

// loseBothStandbys powers off both standbys, and waits until commits wait for no standby. It returns the first standby,
// which restarts after the given time.
func (s *scene) alone(first time.Duration) (back *machine, why string) {
	_, standbys := s.cast(0)
	s.down(standbys[0], first)
	s.down(standbys[1], 80*time.Second)
	if !s.pairs(15*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].K == 0 }) {
		return nil, "the synchronous set did not become empty"
	}
	return standbys[0], ""
}

// awaitSyncSets reports whether the active synchronous sets of group 0 satisfy ok in time.
func (s *scene) pairs(within time.Duration, ok func([]fsm.SyncSet) bool) bool {
	for end := time.Now().Add(within); time.Now().Before(end) && pause(s.ctx, time.Millisecond) == nil; {
		if ok(s.w.newest().Sync.Sets) {
			return true
		}
	}
	return false
}

// rejoinDuringCheckpoint lets a standby rejoin a lone primary during a long checkpoint. The primary's agent restarts,
// and then its machine fails.
func (s *scene) backInTime() string {
	back, why := s.alone(25 * time.Second)
	if why != "" {
		return why
	}
	if !s.pairs(40*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 2 }) {
		return "the standby did not rejoin the synchronous set"
	}
	s.old.agent.kill()
	s.restart(s.old)
	s.lag(s.old, back, 150*time.Millisecond)
	s.pairs(4*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 })
	_ = pause(s.ctx, 100*time.Millisecond)
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	s.lag(s.old, back, time.Millisecond)
	return ""
}

// restartWithStaleState restarts the primary's agent with an outdated cluster state, in which the primary has no
// synchronous standby. Then the primary's machine fails.
func (s *scene) yesterday() string {
	back, why := s.alone(12 * time.Second)
	if why != "" {
		return why
	}
	alone := s.w.known().Index
	if !s.pairs(40*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].Has(back.id) }) {
		return "the standby did not rejoin the synchronous set"
	}
	s.lag(s.old, back, 5*time.Second) // The standby must not resume streaming meanwhile.
	s.killPostgres(back)
	s.old.agent.kill()
	s.old.stopAt = alone
	s.restart(s.old)
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 1900*time.Millisecond))
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	s.lag(s.old, back, time.Millisecond)
	return ""
}

// divergeDuringReplay fails the primary while one standby lags. The other standby has flushed all WAL but not replayed
// it, and its replay follows another timeline.
func (s *scene) led() string {
	_, standbys := s.cast(0)
	ahead, behind := standbys[0], standbys[1]
	s.lag(s.old, behind, 2*time.Second)
	s.w.mu.Lock()
	if p := ahead.server.proc; p != nil {
		p.hold(time.Minute, true)
	}
	ahead.astray = true
	s.w.mu.Unlock()
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 1900*time.Millisecond))
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	s.lag(s.old, behind, time.Millisecond)
	return ""
}

// restoreOlderDataDir fails the primary while one standby lags. At the same time, the data directory of the up-to-date
// standby is replaced by an older copy.
func (s *scene) restored() string {
	_, standbys := s.cast(0)
	ahead, behind := standbys[0], standbys[1]
	s.lag(s.old, behind, 2*time.Second)
	s.w.mu.Lock()
	older := ahead.server.dir.clone()
	s.w.mu.Unlock()
	_ = pause(s.ctx, s.w.draw(1500*time.Millisecond, 1900*time.Millisecond))
	s.down(s.old, 30*time.Second)
	s.down(ahead, time.Second)
	s.w.mu.Lock()
	ahead.server.dir, ahead.server.older = older, true
	s.w.mu.Unlock()
	_ = pause(s.ctx, 12*time.Second)
	s.lag(s.old, behind, time.Millisecond)
	return ""
}

// enterMaintenance puts group 0 in maintenance mode and waits until fencing is suspended on its primary.
func (s *scene) maintained() bool {
	s.maintenance(s.ctx, fsm.MaintenanceSet{Group: 0, On: true, For: time.Hour, By: fsm.UserAuthor("anna")})
	return s.soon(10*time.Second, func() bool { return s.old.sentinel.free })
}

// leaveMaintenance ends maintenance mode, and returns as soon as the cluster state shows the end.
func (s *scene) released() bool {
	s.maintenance(s.ctx, fsm.MaintenanceSet{Group: 0, By: fsm.UserAuthor("anna")})
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end) && pause(s.ctx, time.Millisecond) == nil; {
		if s.w.newest().Maintenance == nil {
			return true
		}
	}
	return false
}

// suspendAgentAfterMaintenance suspends the primary's agent just after maintenance mode ends.
func (s *scene) givenBack() string {
	hasOneSet := func(p []fsm.SyncSet) bool { return len(p) == 1 }
	if !s.maintained() || !s.released() || !s.pairs(10*time.Second, hasOneSet) {
		return "the group did not enter and leave maintenance mode"
	}
	wake := s.asleep(s.old)
	_ = pause(s.ctx, 15*time.Second)
	wake()
	return ""
}

// restartPrimaryManually restarts the primary in maintenance mode, so that its commits briefly wait for no standby. The
// machine fails just after maintenance mode ends.
func (s *scene) restartedByHand() string {
	_, standbys := s.cast(0)
	if !s.maintained() {
		return "maintenance mode did not start"
	}
	for _, m := range standbys {
		s.lag(s.old, m, 8*time.Second)
	}
	s.w.mu.Lock()
	if p := s.old.server.proc; p != nil {
		p.kill("killed manually")
	}
	s.old.start()
	s.w.mu.Unlock()
	_ = pause(s.ctx, 3*time.Second)
	if !s.released() {
		return "maintenance mode did not end"
	}
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	for _, m := range standbys {
		s.lag(s.old, m, time.Millisecond)
	}
	return ""
}
