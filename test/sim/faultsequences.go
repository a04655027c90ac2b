package sim

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// This file has sequences of faults that rarely occur by chance. Each would make a naive implementation lose writes.

// lease returns the newest epoch of a group that any running node knows, and the primary of that epoch.
func (w *World) lease(id fsm.GroupID) (fsm.Epoch, *machine) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var g fsm.Group
	for _, m := range w.machines {
		if m.agent == nil {
			continue
		}
		if s := m.agent.node.State(); g.Epoch.Less(s.Groups[id].Epoch) {
			g = s.Groups[id]
		}
	}
	return g.Epoch, w.byID(g.LastHolder)
}

// primaryAndStandbys returns the primary of a group, and its standbys in random order.
func (n *nemesis) primaryAndStandbys(id fsm.GroupID) (p *machine, standbys []*machine) {
	_, p = n.w.lease(id)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	for _, m := range n.w.machines {
		if m.group == id && m != p {
			standbys = append(standbys, m)
		}
	}
	n.rng.Shuffle(len(standbys), func(i, j int) { standbys[i], standbys[j] = standbys[j], standbys[i] })
	return p, standbys
}

// awaitNextPrimary waits until the lease is granted for a later epoch, and returns the new primary. It returns nil on
// timeout.
func (n *nemesis) awaitNextPrimary(id fsm.GroupID, after fsm.Epoch, within time.Duration) *machine {
	for end := time.Now().Add(within); time.Now().Before(end) && sleep(n.ctx, 5*time.Millisecond) == nil; {
		if e, m := n.w.lease(id); after.Less(e) {
			return m
		}
	}
	return nil
}

// delayReplication temporarily delays the WAL stream to one standby, which stays connected.
func (n *nemesis) delayReplication(p, s *machine) {
	n.w.recordFault("the stream from %s to %s lags", p.name, s.name)
	n.w.net.SetDelay(p.pgHost, s.pgHost, n.randDuration(700*time.Millisecond, 2500*time.Millisecond))
	n.later(n.randDuration(4*time.Second, 20*time.Second), func() {
		n.w.net.SetDelay(p.pgHost, s.pgHost, 500*time.Microsecond)
	})
}

// failSuccessivePrimaries fails the primary, and then up to two successors just after they are granted the lease. One
// standby may lag behind.
func (n *nemesis) failSuccessivePrimaries(id fsm.GroupID) {
	p, standbys := n.primaryAndStandbys(id)
	if p == nil || slices.Contains(standbys, nil) {
		return
	}
	if n.chance(0.5) {
		n.delayReplication(p, standbys[0])
		_ = sleep(n.ctx, n.randDuration(500*time.Millisecond, 2*time.Second))
	}
	before, _ := n.w.lease(id)
	if n.chance(0.5) {
		n.killPostgres(p)
	} else {
		n.powerCut(p, n.randDuration(6*time.Second, 20*time.Second))
	}
	for range 1 + int(n.randDuration(0, 1)) {
		next := n.awaitNextPrimary(id, before, 9*time.Second)
		if next == nil {
			return
		}
		before, _ = n.w.lease(id)
		_ = sleep(n.ctx, n.randDuration(0, 600*time.Millisecond))
		n.powerCut(next, n.randDuration(6*time.Second, 18*time.Second))
	}
}

// hangPrimaryUntilFailover hangs the primary's disk until some time after a failover, and may inject a fault on the new
// primary.
func (n *nemesis) hangPrimaryUntilFailover(id fsm.GroupID) {
	p, standbys := n.primaryAndStandbys(id)
	if p == nil || len(standbys) == 0 {
		return
	}
	before, _ := n.w.lease(id)
	if n.chance(0.4) {
		n.delayReplication(p, standbys[0])
	}
	if !n.reserve(p, "the WAL disk hangs") {
		return
	}
	n.startDiskHang(p, n.chance(0.3))
	next := n.awaitNextPrimary(id, before, 20*time.Second)
	if next != nil && n.chance(0.5) {
		_ = sleep(n.ctx, n.randDuration(0, 600*time.Millisecond))
		n.injectNodeFault(next)
	}
	n.awaitRepair(n.randDuration(0, 6*time.Second))
	if n.chance(0.3) {
		n.powerCutReserved(p, n.randomOutage())
		return
	}
	n.endDiskHang(p)
	n.release(p)
}

// shrinkSyncSet fails the standby that acknowledges commits, waits for the synchronous set to shrink to the lagging
// standby, and then fails the primary.
func (n *nemesis) shrinkSyncSet(id fsm.GroupID) {
	p, standbys := n.primaryAndStandbys(id)
	if p == nil || len(standbys) < 2 {
		return
	}
	behind := standbys[0]
	// The delay grows in steps, so that the walreceiver does not time out.
	for lag := 2 * time.Second; lag <= 6*time.Second; lag += 2 * time.Second {
		n.w.net.SetDelay(p.pgHost, behind.pgHost, lag)
		_ = sleep(n.ctx, 2200*time.Millisecond)
	}
	n.later(n.randDuration(6*time.Second, 20*time.Second), func() {
		n.w.net.SetDelay(p.pgHost, behind.pgHost, 500*time.Microsecond)
	})
	n.w.recordFault("the stream from %s to %s lags by seconds", p.name, behind.name)
	if n.chance(0.5) { // The primary notices this immediately.
		n.killPostgres(standbys[1])
		_ = sleep(n.ctx, 10*time.Millisecond)
	}
	n.powerCut(standbys[1], n.randDuration(8*time.Second, 20*time.Second))
	_ = sleep(n.ctx, n.randDuration(2*time.Second, 4*time.Second))
	n.powerCut(p, n.randDuration(8*time.Second, 20*time.Second))
}

// freezePrimaryWithClocks freezes the primary's machine and its clocks until shortly after another node is granted the
// lease. Nothing can prevent such a machine from accepting writes, but the writes that it acknowledges must survive.
func (n *nemesis) freezePrimaryWithClocks(id fsm.GroupID) {
	p, _ := n.primaryAndStandbys(id)
	if p == nil || !n.reserve(p, "machine and clocks frozen") {
		return
	}
	before, _ := n.w.lease(id)
	at := time.Now()
	n.stopMachine(p)
	n.awaitNextPrimary(id, before, 12*time.Second)
	_ = sleep(n.ctx, n.randDuration(0, 700*time.Millisecond))
	p.missedTime.Add(int64(time.Since(at)))
	n.resumeMachine(p)
	n.release(p)
}

// onPhase returns a channel that is closed when any node first sees the group's operation in the given phase.
func (n *nemesis) onPhase(id fsm.GroupID, phase fsm.OperationPhase) <-chan struct{} {
	hit := make(chan struct{})
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.watchers = append(n.w.watchers, func(next *fsm.State) bool {
		op := next.Groups[id].Op
		if !op.BlocksClients() || op.Phase != phase {
			return false
		}
		n.w.logfLocked("group %d: phase %s", id, phase)
		close(hit)
		return true
	})
	return hit
}

// disruptOperation requests a planned operation and injects faults during one of its phases, and possibly on the new
// primary.
func (n *nemesis) disruptOperation(id fsm.GroupID) {
	p, standbys := n.primaryAndStandbys(id)
	if p == nil || len(standbys) == 0 {
		return
	}
	phases := []fsm.OperationPhase{fsm.Pause, fsm.Demote, fsm.Demote, fsm.Promote, fsm.Promote, fsm.Resume}
	before, _ := n.w.lease(id)
	hit := n.onPhase(id, phases[n.randDuration(0, 5)])
	if n.chance(0.4) {
		n.delayReplication(p, standbys[0])
	}
	for again := 0; again < 5; again++ {
		n.requestOperation(id)
		select {
		case <-hit:
			again = 5
		case <-time.After(2 * time.Second):
		case <-n.ctx.Done():
			return
		}
	}
	_ = sleep(n.ctx, n.randDuration(0, 300*time.Millisecond))
	for _, m := range append([]*machine{p}, standbys...) {
		if n.chance(0.4) {
			n.injectNodeFault(m)
		}
	}
	if n.chance(0.5) {
		if next := n.awaitNextPrimary(id, before, 9*time.Second); next != nil {
			_ = sleep(n.ctx, n.randDuration(0, 600*time.Millisecond))
			n.injectNodeFault(next)
		}
	}
}

func (n *nemesis) randomOutage() time.Duration {
	return n.randDuration(500*time.Millisecond, 9*time.Second)
}

func (n *nemesis) injectNodeFault(m *machine) {
	switch n.randDuration(0, 7) {
	case 0, 1:
		n.powerCut(m, n.randomOutage())
	case 2:
		n.crashAgent(m)
	case 3:
		n.killSentinel(m)
	case 4:
		n.killPostgres(m)
	case 5:
		n.freezeMachine(m)
	case 6:
		n.freezeAgent(m)
	default:
		n.cutOff(m)
	}
}

func (n *nemesis) cutOff(m *machine) {
	if !n.reserve(m, "cut off") {
		return
	}
	n.isolate(m, true)
	n.later(n.randomOutage(), func() { n.isolate(m, false); n.release(m) })
}
