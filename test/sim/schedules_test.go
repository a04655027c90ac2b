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
func (s *scenario) eventually(within time.Duration, ok func() bool) bool {
	for end := time.Now().Add(within); time.Now().Before(end); {
		s.w.mu.Lock()
		yes := ok()
		s.w.mu.Unlock()
		if yes {
			return true
		}
		if sleep(s.ctx, time.Millisecond) != nil {
			return false
		}
	}
	return false
}

// powerOffFor powers a machine off for a fixed time.
func (s *scenario) powerOffFor(m *machine, long time.Duration) { s.powerCut(m, long) }

// disconnect isolates a machine until the returned function is called.
func (s *scenario) disconnect(m *machine) (back func()) {
	s.reserve(m, "cut off")
	s.isolate(m, true)
	return func() { s.isolate(m, false); s.release(m) }
}

// suspendAgent suspends a machine's agent until the returned function is called. The sentinel and the server keep
// running.
func (s *scenario) suspendAgent(m *machine) (wake func()) {
	p := m.agent
	s.w.recordFault("%s: agent suspended", m.name)
	p.gate.shut()
	s.w.net.Freeze(m.host)
	return func() {
		s.w.net.Thaw(m.host)
		p.gate.open()
		s.w.logf("REPAIRED %s: agent resumed", m.name)
	}
}

func (s *scenario) setReplicationDelay(from, to *machine, d time.Duration) {
	s.w.net.SetDelay(from.pgHost, to.pgHost, d)
}

// awaitPromotion reports whether m's server becomes a primary within five seconds.
func (s *scenario) awaitPromotion(m *machine) bool {
	return s.eventually(5*time.Second, func() bool { return m.server.proc != nil && m.server.proc.primary })
}

func (s *scenario) group0() []*machine {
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
func (s *scenario) loseLeaderDuringInitDB() string {
	w, leader := s.w, s.w.leader()
	others := []*machine{s.primary, s.candidate}
	for i, m := range others {
		if m == leader {
			_, standbys := s.primaryAndStandbys(0)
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
	_ = sleep(s.ctx, 500*time.Millisecond)
	var resumes []func()
	for _, m := range others {
		resumes = append(resumes, m.agent.stallApply())
	}
	for _, m := range hosts {
		if err := m.startAgent(nil); err != nil {
			return err.Error()
		}
	}
	initializer := hosts[0]
	if !s.eventually(20*time.Second, func() bool { return hosts[0].server.dir != nil || hosts[1].server.dir != nil }) {
		return "no node initialized the new group"
	}
	if hosts[1].server.dir != nil {
		initializer = hosts[1]
	}
	back := s.disconnect(initializer)
	s.powerOffFor(leader, 25*time.Second)
	_ = sleep(s.ctx, 15*time.Second)
	for _, f := range resumes {
		f()
	}
	_ = sleep(s.ctx, 5*time.Second)
	back()
	w.mu.Lock()
	w.group(1)
	w.mu.Unlock()
	return ""
}

// isolatePrimaryAndKillLeader isolates the primary and restarts the Raft leader's agent.
func (s *scenario) isolatePrimaryAndKillLeader() string {
	back := s.disconnect(s.primary)
	leader := s.w.leader()
	leader.agent.kill()
	_ = sleep(s.ctx, s.w.randDuration(100*time.Millisecond, 400*time.Millisecond))
	s.restart(leader)
	_ = sleep(s.ctx, 12*time.Second)
	back()
	return ""
}

// deliverLateRelease delivers an isolated primary's Release after another node holds the next epoch, while that node's
// agent is suspended.
func (s *scenario) deliverLateRelease() string {
	before, _ := s.w.lease(0)
	back := s.disconnect(s.primary)
	s.killPostgres(s.primary)
	next := s.awaitNextPrimary(0, before, 15*time.Second)
	if next == nil || !s.awaitPromotion(next) {
		return ""
	}
	for end := time.Now().Add(time.Minute); s.w.leader() == next && time.Now().Before(end); {
		_ = sleep(s.ctx, time.Second)
	}
	wake := s.suspendAgent(next)
	back()
	for err := errors.New("not sent"); err != nil && s.ctx.Err() == nil; {
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		release := fsm.Release{Group: 0, Epoch: before, Reason: fsm.Quote("delayed by the partition")}
		_, err = control{s.primary.agent}.Submit(ctx, release)
		cancel()
	}
	_ = sleep(s.ctx, 6*time.Second)
	wake()
	return ""
}

// renewFromSecondSentinel sends keepalives with the primary's identity but another sentinel instance, as a cloned
// machine would.
func (s *scenario) renewFromSecondSentinel() string {
	e, m := s.w.lease(0)
	for range 20 {
		_ = sleep(s.ctx, s.w.randDuration(50*time.Millisecond, 500*time.Millisecond))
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
func (s *scenario) requestFailover() string {
	op := fsm.Operation{Kind: fsm.Failover, To: s.candidate.id, By: fsm.UserAuthor("test"), At: time.Now()}
	if err := s.submit(s.candidate, 0, op); err != nil {
		return "refused: " + err.Error()
	}
	_ = sleep(s.ctx, 12*time.Second)
	return ""
}

// shrinkToLaggingStandby fails the standby that acknowledges commits, so that the synchronous set shrinks to a standby
// that lags by seconds. Then it fails the primary.
func (s *scenario) shrinkToLaggingStandby() string {
	_, standbys := s.primaryAndStandbys(0)
	behind, current := standbys[0], standbys[1]
	// The delay grows in steps, so that the walreceiver does not time out.
	for lag := 2 * time.Second; lag <= 8*time.Second; lag += 2 * time.Second {
		s.setReplicationDelay(s.primary, behind, lag)
		_ = sleep(s.ctx, 2200*time.Millisecond)
	}
	s.killPostgres(current) // The primary notices this immediately.
	_ = sleep(s.ctx, 10*time.Millisecond)
	s.powerOffFor(current, 30*time.Second)
	for range 4000 {
		if p := s.w.latestGroup().Sync.Target(); !p.Has(current.id) || sleep(s.ctx, time.Millisecond) != nil {
			break
		}
	}
	_ = sleep(s.ctx, s.w.randDuration(50*time.Millisecond, 300*time.Millisecond))
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	s.setReplicationDelay(s.primary, behind, time.Millisecond)
	return ""
}

// loseSuccessorAfterGrant fails the primary, and then its successor just after the successor is granted the lease. The
// third node lags throughout.
func (s *scenario) loseSuccessorAfterGrant() string {
	_, standbys := s.primaryAndStandbys(0)
	behind := standbys[0]
	s.setReplicationDelay(s.primary, behind, 2*time.Second)
	_ = sleep(s.ctx, s.w.randDuration(1800*time.Millisecond, 2600*time.Millisecond))
	before, _ := s.w.lease(0)
	s.powerOffFor(s.primary, 40*time.Second)
	next := s.awaitNextPrimary(0, before, 15*time.Second)
	if next == nil || next == behind {
		return ""
	}
	s.powerOffFor(next, 30*time.Second)
	_ = sleep(s.ctx, 15*time.Second)
	s.setReplicationDelay(s.primary, behind, time.Millisecond)
	return ""
}

// thawFormerPrimary freezes the primary's machine and its clocks until another node has the lease, and then resumes the
// server without its agent. The other standby has promised the new epoch, and its agent is suspended at the grant.
func (s *scenario) thawFormerPrimary() string {
	for range 12 { // Move Raft leadership out of the group, because the leader must not be suspended.
		l := s.w.leader()
		if l.group != s.primary.group {
			break
		}
		wake := s.suspendAgent(l)
		_ = sleep(s.ctx, 3*time.Second)
		wake()
		_ = sleep(s.ctx, 3*time.Second)
	}
	s.primary, _ = s.primaryAndStandbys(0)
	if why := s.w.converge(2, 60*time.Second); why != "" {
		return why
	}
	before, _ := s.w.lease(0)
	at, p := time.Now(), s.primary
	wakeOld := s.suspendAgent(p)
	s.stopMachine(p)
	var suspended []*machine
	s.w.mu.Lock()
	s.w.watchers = append(s.w.watchers, func(next *fsm.State) bool {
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
	if s.awaitNextPrimary(0, before, 15*time.Second) == nil {
		return ""
	}
	p.missedTime.Add(int64(time.Since(at)))
	s.w.mu.Lock()
	p.frozen = false
	p.sentinel.thaw()
	if r := p.server.proc; r != nil {
		r.cond.Broadcast()
	}
	s.w.mu.Unlock()
	s.w.net.Thaw(p.pgHost)
	_ = sleep(s.ctx, 4*time.Second)
	wakeOld()
	for _, m := range suspended {
		s.w.net.Thaw(m.host)
		m.agent.gate.open()
	}
	return ""
}

// reuseTimelineNumber makes two successors of one primary choose the same timeline number. The first is isolated before
// it can report its timeline.
func (s *scenario) reuseTimelineNumber() string {
	before, _ := s.w.lease(0)
	s.powerOffFor(s.primary, 30*time.Second)
	next := s.awaitNextPrimary(0, before, 15*time.Second)
	if next == nil || !s.awaitPromotion(next) {
		return ""
	}
	back := s.disconnect(next)
	_ = sleep(s.ctx, 15*time.Second)
	back()
	return ""
}

// readBeforeReplication leaves the primary's last writes on only one standby. That standby is promoted, serves a read,
// and fails before the others have the writes.
func (s *scenario) readBeforeReplication() string {
	members := s.group0()
	ahead := s.candidate
	for _, a := range members {
		for _, b := range members {
			if a != b && b != ahead {
				s.setReplicationDelay(a, b, 2500*time.Millisecond)
			}
		}
	}
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 2*time.Second))
	before, _ := s.w.lease(0)
	s.powerOffFor(s.primary, 40*time.Second)
	next := s.awaitNextPrimary(0, before, 15*time.Second)
	if next == ahead && s.awaitPromotion(ahead) {
		s.readOnce(ahead)
		s.powerOffFor(ahead, 30*time.Second)
	}
	_ = sleep(s.ctx, 15*time.Second)
	for _, a := range members {
		for _, b := range members {
			s.setReplicationDelay(a, b, 500*time.Microsecond)
		}
	}
	return ""
}

// readOnce reads from a server as soon as it accepts clients, and stops trying after 800 ms.
func (s *scenario) readOnce(at *machine) {
	c := &client{w: s.w, host: "c0", group: 0}
	for end := time.Now().Add(800 * time.Millisecond); time.Now().Before(end); {
		if _, err := c.executeOnce(s.ctx, at, read{}); err == nil {
			break
		}
		_ = sleep(s.ctx, 10*time.Millisecond)
	}
	c.disconnect()
}

// readAfterCleanShutdown shuts the primary down cleanly with writes that only its successor has. A client reads them on
// the successor, and then both nodes fail.
func (s *scenario) readAfterCleanShutdown() string {
	members, ahead := s.group0(), s.candidate
	slow := func(d time.Duration) {
		for _, a := range members {
			for _, b := range members {
				if a != b && b != ahead {
					s.setReplicationDelay(a, b, d)
				}
			}
		}
	}
	slow(4 * time.Second)
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 2*time.Second))
	before, _ := s.w.lease(0)
	op := fsm.Operation{Kind: fsm.Switchover, To: ahead.id, By: fsm.UserAuthor("me"), At: time.Now()}
	if err := s.submit(s.w.leader(), 0, op); err != nil {
		return err.Error()
	}
	if s.awaitNextPrimary(0, before, 15*time.Second) == ahead && s.awaitPromotion(ahead) {
		s.readOnce(ahead)
		s.powerOffFor(ahead, 30*time.Second)
		s.powerOffFor(s.primary, 30*time.Second)
	}
	_ = sleep(s.ctx, 15*time.Second)
	slow(500 * time.Microsecond)
	return ""
}

// suspendPrimaryAgent suspends the primary's agent, so that only the sentinel enforces the lease while PostgreSQL is
// slow to exit.
func (s *scenario) suspendPrimaryAgent() string {
	wake := s.suspendAgent(s.primary)
	_ = sleep(s.ctx, 9*time.Second)
	wake()
	return ""
}

// loseBothStandbys powers off both standbys, and waits until commits wait for no standby. It returns the first standby,
// which restarts after the given time.
func (s *scenario) loseBothStandbys(first time.Duration) (back *machine, why string) {
	if why := s.allowLoneCommits(); why != "" {
		return nil, why
	}
	_, standbys := s.primaryAndStandbys(0)
	s.powerOffFor(standbys[0], first)
	s.powerOffFor(standbys[1], 80*time.Second)
	if !s.awaitSyncSets(15*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].K == 0 }) {
		return nil, "the synchronous set did not become empty"
	}
	return standbys[0], ""
}

// awaitSyncSets reports whether the active synchronous sets of group 0 satisfy ok in time.
func (s *scenario) awaitSyncSets(within time.Duration, ok func([]fsm.SyncSet) bool) bool {
	for end := time.Now().Add(within); time.Now().Before(end) && sleep(s.ctx, time.Millisecond) == nil; {
		if ok(s.w.latestGroup().Sync.Sets) {
			return true
		}
	}
	return false
}

// rejoinDuringCheckpoint lets a standby rejoin a lone primary during a long checkpoint. The primary's agent restarts,
// and then its machine fails.
func (s *scenario) rejoinDuringCheckpoint() string {
	back, why := s.loseBothStandbys(25 * time.Second)
	if why != "" {
		return why
	}
	if !s.awaitSyncSets(40*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 2 }) {
		return "the standby did not rejoin the synchronous set"
	}
	s.primary.agent.kill()
	s.restart(s.primary)
	s.setReplicationDelay(s.primary, back, 150*time.Millisecond)
	s.awaitSyncSets(4*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 })
	_ = sleep(s.ctx, 100*time.Millisecond)
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	s.setReplicationDelay(s.primary, back, time.Millisecond)
	return ""
}

// restartWithStaleState restarts the primary's agent with an outdated cluster state, in which the primary has no
// synchronous standby. Then the primary's machine fails.
func (s *scenario) restartWithStaleState() string {
	back, why := s.loseBothStandbys(12 * time.Second)
	if why != "" {
		return why
	}
	alone := s.w.latestState().Index
	if !s.awaitSyncSets(40*time.Second, func(p []fsm.SyncSet) bool { return len(p) == 1 && p[0].Has(back.id) }) {
		return "the standby did not rejoin the synchronous set"
	}
	s.setReplicationDelay(s.primary, back, 5*time.Second) // The standby must not resume streaming meanwhile.
	s.killPostgres(back)
	s.primary.agent.kill()
	s.primary.stopAt = alone
	s.restart(s.primary)
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 1900*time.Millisecond))
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	s.setReplicationDelay(s.primary, back, time.Millisecond)
	return ""
}

// divergeDuringReplay fails the primary while one standby lags. The other standby has flushed all WAL but not replayed
// it, and its replay follows another timeline.
func (s *scenario) divergeDuringReplay() string {
	_, standbys := s.primaryAndStandbys(0)
	ahead, behind := standbys[0], standbys[1]
	s.setReplicationDelay(s.primary, behind, 2*time.Second)
	s.w.mu.Lock()
	if p := ahead.server.proc; p != nil {
		p.blockReplay(time.Minute, true)
	}
	ahead.divergeReplay = true
	s.w.mu.Unlock()
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 1900*time.Millisecond))
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	s.setReplicationDelay(s.primary, behind, time.Millisecond)
	return ""
}

// restoreOlderDataDir fails the primary while one standby lags. At the same time, the data directory of the up-to-date
// standby is replaced by an older copy.
func (s *scenario) restoreOlderDataDir() string {
	_, standbys := s.primaryAndStandbys(0)
	ahead, behind := standbys[0], standbys[1]
	s.setReplicationDelay(s.primary, behind, 2*time.Second)
	s.w.mu.Lock()
	older := ahead.server.dir.clone()
	s.w.mu.Unlock()
	_ = sleep(s.ctx, s.w.randDuration(1500*time.Millisecond, 1900*time.Millisecond))
	s.powerOffFor(s.primary, 30*time.Second)
	s.powerOffFor(ahead, time.Second)
	s.w.mu.Lock()
	ahead.server.dir, ahead.server.isOlderCopy = older, true
	s.w.mu.Unlock()
	_ = sleep(s.ctx, 12*time.Second)
	s.setReplicationDelay(s.primary, behind, time.Millisecond)
	return ""
}

// enterMaintenance puts group 0 in maintenance mode and waits until fencing is suspended on its primary.
func (s *scenario) enterMaintenance() bool {
	s.submitMaintenance(s.ctx, fsm.MaintenanceSet{Group: 0, On: true, For: time.Hour, By: fsm.UserAuthor("anna")})
	return s.eventually(10*time.Second, func() bool { return s.primary.sentinel.fencingSuspended })
}

// leaveMaintenance ends maintenance mode, and returns as soon as the cluster state shows the end.
func (s *scenario) leaveMaintenance() bool {
	s.submitMaintenance(s.ctx, fsm.MaintenanceSet{Group: 0, By: fsm.UserAuthor("anna")})
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end) && sleep(s.ctx, time.Millisecond) == nil; {
		if s.w.latestGroup().Maintenance == nil {
			return true
		}
	}
	return false
}

// suspendAgentAfterMaintenance suspends the primary's agent just after maintenance mode ends.
func (s *scenario) suspendAgentAfterMaintenance() string {
	hasOneSet := func(p []fsm.SyncSet) bool { return len(p) == 1 }
	if !s.enterMaintenance() || !s.leaveMaintenance() || !s.awaitSyncSets(10*time.Second, hasOneSet) {
		return "the group did not enter and leave maintenance mode"
	}
	wake := s.suspendAgent(s.primary)
	_ = sleep(s.ctx, 15*time.Second)
	wake()
	return ""
}

// restartPrimaryManually restarts the primary in maintenance mode, so that its commits briefly wait for no standby. The
// machine fails just after maintenance mode ends.
func (s *scenario) restartPrimaryManually() string {
	_, standbys := s.primaryAndStandbys(0)
	if !s.enterMaintenance() {
		return "maintenance mode did not start"
	}
	for _, m := range standbys {
		s.setReplicationDelay(s.primary, m, 8*time.Second)
	}
	s.w.mu.Lock()
	if p := s.primary.server.proc; p != nil {
		p.kill("killed manually")
	}
	s.primary.start()
	s.w.mu.Unlock()
	_ = sleep(s.ctx, 3*time.Second)
	if !s.leaveMaintenance() {
		return "maintenance mode did not end"
	}
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	for _, m := range standbys {
		s.setReplicationDelay(s.primary, m, time.Millisecond)
	}
	return ""
}
