package sim

import (
	"context"
	"fmt"
	"sync"
	"time"

	"matriarch/fsm"
)

// nemesis injects the faults that the seed selects, and repairs each fault after a while.
type nemesis struct {
	w       *World
	ctx     context.Context
	pending sync.WaitGroup      // faults and repairs in progress
	busy    map[*machine]string // the current fault of each reserved machine
}

func (n *nemesis) later(wait time.Duration, repair func()) {
	n.pending.Go(func() {
		_ = sleep(n.ctx, wait) // When the fault phase ends, all repairs run immediately.
		repair()
	})
}

// reserve reserves a machine for one fault, and returns false if it is already reserved. This prevents combinations of
// faults that only a watchdog could fence.
func (n *nemesis) reserve(m *machine, what string) bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if n.busy[m] != "" {
		return false
	}
	n.busy[m] = what
	n.w.logfLocked("FAULT %s: %s", m.name, what)
	return true
}

func (n *nemesis) release(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.logfLocked("REPAIRED %s: %s", m.name, n.busy[m])
	delete(n.busy, m)
}

// run injects faults for the given time, and then waits until all are repaired.
func (n *nemesis) run(long time.Duration) {
	ctx, cancel := context.WithTimeout(n.ctx, long)
	defer cancel()
	n.ctx = ctx
	n.setPromotionRefusalRate(0.05)
	for sleep(ctx, n.w.randDuration(200*time.Millisecond, 5*time.Second)) == nil && n.w.firstViolation() == "" {
		n.injectRandomFault()
	}
	<-ctx.Done()
	n.pending.Wait()
	for _, m := range n.w.machines { // A request for maintenance mode may have taken effect late.
		n.endMaintenance(m.group)
	}
	n.setPromotionRefusalRate(0)
	n.w.net.HealAll()
	n.w.net.SetDefaultDelay(500*time.Microsecond, time.Millisecond)
	n.w.logf("all faults repaired")
}

// setPromotionRefusalRate sets the probability that a sentinel refuses to promote. Each refusal costs 30 seconds if
// there is no other candidate.
func (n *nemesis) setPromotionRefusalRate(rate float64) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.promotionRefusalRate = rate
}

func (n *nemesis) randomMachine() *machine {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.w.machines[n.w.rng.IntN(len(n.w.machines))]
}

// pickTarget picks a random machine, with a bias toward primaries and the Raft leader.
func (n *nemesis) pickTarget() *machine {
	m := n.randomMachine()
	if n.w.chance(0.5) {
		return m
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	for _, o := range n.w.machines {
		if p := o.server.proc; p != nil && p.primary && o.group == m.group {
			return o
		}
		if p := o.agent; p != nil && p.leads.Load() && n.w.rng.IntN(2) == 0 {
			return o
		}
	}
	return m
}

func (n *nemesis) injectRandomFault() {
	w, m := n.w, n.pickTarget()
	if w.chance(0.25) {
		n.requestOperation(m.group)
	}
	if w.chance(0.08) {
		n.changeSettings(m.group)
	}
	if w.chance(0.04) {
		// An empty value would lose commits if the host failed before the agent noticed, so this one blocks them.
		m.overrideSync(fsm.NewSyncSet(1, "unknown"))
	}
	if w.chance(0.06) {
		n.pending.Go(func() { n.runMaintenance(m.group) })
	}
	if w.chance(0.08) {
		n.loseRaftLog(m)
	}
	if w.chance(0.15) {
		n.pending.Go(func() { n.loseStandbyWAL(m.group) })
		return
	}
	if w.chance(0.4) {
		recipe := n.failSuccessivePrimaries
		switch {
		case w.clocksMayStop && w.chance(0.5):
			recipe = n.freezePrimaryWithClocks
		case w.frequentDiskHangs && w.chance(0.4):
			recipe = n.hangPrimaryUntilFailover
		case w.chance(0.3):
			recipe = n.shrinkSyncSet
		case w.chance(0.5):
			recipe = n.disruptOperation
		}
		n.pending.Go(func() { recipe(m.group) })
		return
	}
	dice := int(w.randDuration(0, 99))
	switch {
	case dice < 12:
		n.crashAgent(m)
	case dice < 18:
		n.killSentinel(m)
	case dice < 30:
		n.killPostgres(m)
	case dice < 45:
		n.powerCut(m, w.randDuration(100*time.Millisecond, 15*time.Second))
	case dice < 53:
		n.freezeAgent(m)
	case dice < 60:
		n.freezeSentinel(m)
	case dice < 68:
		n.freezeMachine(m)
	case dice < 88 && (dice < 80 || !w.frequentDiskHangs):
		n.partition(m)
	case dice < 90:
		n.hangWALDisk(m)
	case dice < 92:
		n.stallRaftApply(m)
	case dice < 94:
		n.hangRaftDisk(m)
	case dice < 96:
		n.hangWALDisk(m)
	case dice < 98:
		n.slowLink(m, n.randomMachine())
	default:
		for _, o := range w.machines {
			n.powerCut(o, w.randDuration(100*time.Millisecond, 8*time.Second))
		}
	}
}

func (n *nemesis) killPostgres(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if p := m.server.proc; p != nil {
		n.w.logfLocked("FAULT %s: kill -9 of the postmaster", m.name)
		p.kill("killed")
	}
}

func (n *nemesis) crashAgent(m *machine) {
	if !n.reserve(m, "kill -9 of the agent") {
		return
	}
	wait := n.w.randDuration(50*time.Millisecond, 8*time.Second)
	n.pending.Go(func() {
		m.agent.kill()
		_ = sleep(n.ctx, wait)
		n.restart(m)
		n.release(m)
	})
}

func (n *nemesis) restart(m *machine) {
	if err := m.startAgent(nil); err != nil {
		n.w.mu.Lock()
		n.w.violate("%s failed to start: %v", m.name, err)
		n.w.mu.Unlock()
	}
}

func (n *nemesis) killSentinel(m *machine) {
	if !n.reserve(m, "kill -9 of the sentinel") {
		return
	}
	n.w.mu.Lock()
	m.sentinel.die()
	n.w.mu.Unlock()
	n.later(0, func() { n.release(m) })
}

// powerCut stops all processes of a machine immediately, drops its traffic in flight, and restarts it after wait.
func (n *nemesis) powerCut(m *machine, wait time.Duration) {
	if n.reserve(m, "power cut") {
		n.powerCutReserved(m, wait)
	}
}

// powerCutReserved cuts the power of a reserved machine, and releases the machine after its restart.
func (n *nemesis) powerCutReserved(m *machine, wait time.Duration) { n.switchOff(m, wait, func() {}) }

// switchOff cuts the power of a reserved machine, calls whileOff once its agent has exited, and restarts it.
func (n *nemesis) switchOff(m *machine, wait time.Duration, whileOff func()) {
	w := n.w
	n.isolate(m, true)
	w.mu.Lock()
	n.busy[m] = "power cut"
	m.boots++
	m.sentinel.dead = true
	m.sentinel.thaw()
	if p := m.server.proc; p != nil {
		p.kill("power cut")
	}
	m.recoverDisk()
	w.mu.Unlock()
	n.pending.Go(func() {
		m.agent.kill()
		w.net.Kill(m.pgHost)
		whileOff()
		_ = sleep(n.ctx, wait)
		n.isolate(m, false)
		n.restart(m)
		n.release(m)
	})
}

func (n *nemesis) freezeAgent(m *machine) {
	if !n.reserve(m, "SIGSTOP of the agent") {
		return
	}
	p := m.agent
	p.gate.shut()
	n.w.net.Freeze(m.host)
	n.later(n.w.randDuration(200*time.Millisecond, 9*time.Second), func() {
		n.w.net.Thaw(m.host)
		p.gate.open()
		n.release(m)
	})
}

func (n *nemesis) freezeSentinel(m *machine) {
	if !n.reserve(m, "SIGSTOP of the sentinel") {
		return
	}
	n.w.mu.Lock()
	s := m.sentinel
	s.freeze()
	n.w.mu.Unlock()
	n.later(n.w.randDuration(200*time.Millisecond, 9*time.Second), func() {
		n.w.mu.Lock()
		s.thaw()
		n.w.mu.Unlock()
		n.release(m)
	})
}

func (n *nemesis) freezeMachine(m *machine) {
	if !n.reserve(m, "machine frozen") {
		return
	}
	n.stopMachine(m)
	n.later(n.w.randDuration(200*time.Millisecond, 9*time.Second), func() { n.resumeMachine(m); n.release(m) })
}

func (n *nemesis) stopMachine(m *machine) {
	w := n.w
	m.agent.gate.shut()
	w.net.Freeze(m.host)
	w.net.Freeze(m.pgHost)
	w.mu.Lock()
	defer w.mu.Unlock()
	m.frozen = true
	m.sentinel.freeze()
	w.checkSingleWriter(m)
}

func (n *nemesis) resumeMachine(m *machine) {
	w := n.w
	w.mu.Lock()
	if r := m.server.proc; r != nil && !r.epoch.IsZero() && !m.sentinel.fencingSuspended &&
		m.sentinel.timeLeft(r.epoch) <= 0 {
		r.kill("fenced when the machine resumed") // The sentinel runs at a higher priority than the server.
	}
	m.frozen = false
	m.sentinel.thaw()
	if r := m.server.proc; r != nil {
		r.cond.Broadcast()
	}
	w.checkSingleWriter(m)
	w.mu.Unlock()
	w.net.Thaw(m.host)
	w.net.Thaw(m.pgHost)
	m.agent.gate.open()
}

// isolate cuts or restores all links between a machine and the other machines and clients. Its agent can always reach
// its own server.
func (n *nemesis) isolate(m *machine, on bool) {
	for _, o := range n.w.machines {
		if o != m {
			n.setMachineLinksCut(m, o, on)
			n.setMachineLinksCut(o, m, on)
		}
	}
	for _, g := range []string{"c", "r"} {
		other := fmt.Sprint(g, int(m.group))
		for _, l := range [][2]string{{m.pgHost, other}, {other, m.pgHost}} {
			n.setLinkCut(l[0], l[1], on)
		}
	}
}

func (n *nemesis) setLinkCut(from, to string, cut bool) {
	if cut {
		n.w.net.Cut(from, to)
	} else {
		n.w.net.Heal(from, to)
	}
}

func (n *nemesis) setMachineLinksCut(a, b *machine, on bool) {
	for _, from := range []string{a.host, a.pgHost} {
		for _, to := range []string{b.host, b.pgHost} {
			n.setLinkCut(from, to, on)
		}
	}
}

// partition cuts a random set of links: all links of one machine, the links between two halves, a single direction of
// one link, all but the links of a ring, or the outgoing links of one machine.
func (n *nemesis) partition(m *machine) {
	w, kind := n.w, int(n.w.randDuration(0, 4))
	size := len(w.machines)
	var pairs [][2]*machine
	for i, a := range w.machines {
		for j, b := range w.machines {
			hit := false
			switch kind {
			case 0:
				hit = a == m || b == m
			case 1:
				hit = (i < size/2) != (j < size/2)
			case 2:
				hit = a == m && j == (i+1)%size
			case 3:
				hit = (i-j+size)%size != 1 && (j-i+size)%size != 1 || size == 3 && (i+j) == 1
			default:
				hit = a == m
			}
			if hit && a != b {
				pairs = append(pairs, [2]*machine{a, b})
			}
		}
	}
	w.logf("FAULT partition of kind %d around %s", kind, m.name)
	for _, p := range pairs {
		n.setMachineLinksCut(p[0], p[1], true)
	}
	n.later(w.randDuration(300*time.Millisecond, 12*time.Second), func() {
		for _, p := range pairs {
			if n.w.hasFault(n, p[0], "power cut") || n.w.hasFault(n, p[1], "power cut") {
				continue
			}
			n.setMachineLinksCut(p[0], p[1], false)
		}
		w.logf("REPAIRED partition around %s", m.name)
	})
}

func (w *World) hasFault(n *nemesis, m *machine, what string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return n.busy[m] == what
}

// stallRaftApply delays the application of Raft log entries on one node, as a slow disk does.
func (n *nemesis) stallRaftApply(m *machine) {
	p := m.agent
	if p == nil || !n.reserve(m, "applying the Raft log stalls") {
		return
	}
	p.applyGate.shut()
	n.later(n.w.randDuration(200*time.Millisecond, 3*time.Second), func() { p.applyGate.open(); n.release(m) })
}

func (n *nemesis) slowLink(a, b *machine) {
	if a == b {
		return
	}
	d := n.w.randDuration(20*time.Millisecond, 400*time.Millisecond)
	n.w.logf("FAULT network delay of %s from %s to %s", d, a.name, b.name)
	set := func(d time.Duration) {
		for _, from := range []string{a.host, a.pgHost} {
			for _, to := range []string{b.host, b.pgHost} {
				n.w.net.SetDelay(from, to, d)
			}
		}
	}
	set(d)
	n.later(n.w.randDuration(time.Second, 10*time.Second), func() { set(500 * time.Microsecond) })
}
