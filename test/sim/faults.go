package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// nemesis injects faults, and repairs each after a while. Each fault of a plan gets a copy with its own generator.
type nemesis struct {
	w       *World
	ctx     context.Context
	pending *sync.WaitGroup     // faults and repairs in progress
	busy    map[*machine]string // the current fault of each reserved machine
	rng     *rand.Rand          // guarded by World.mu
	lasting bool                // No repair ends an outage that Matriarch could end by itself.
}

func newNemesis(ctx context.Context, w *World) *nemesis {
	return &nemesis{
		w: w, ctx: ctx, pending: &sync.WaitGroup{}, busy: map[*machine]string{},
		rng: rand.New(rand.NewPCG(w.seed, faultStream)),
	}
}

func (n *nemesis) chance(p float64) bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.rng.Float64() < p
}

func (n *nemesis) randDuration(lo, hi time.Duration) time.Duration {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return drawDuration(n.rng, lo, hi)
}

func (n *nemesis) later(wait time.Duration, repair func()) {
	n.pending.Go(func() {
		n.awaitRepair(wait)
		repair()
	})
}

// awaitRepair waits for the given time or the end of the fault phase, and longer if the fault is a lasting one.
func (n *nemesis) awaitRepair(wait time.Duration) {
	_ = sleep(n.ctx, wait)
	for n.lasting && n.w.hasAvoidableOutage() && n.w.firstViolation() == "" {
		if sleep(n.w.ctx, availabilityPeriod) != nil {
			return
		}
	}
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
	n.w.recordFaultLocked("%s: %s", m.name, what)
	return true
}

func (n *nemesis) release(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.logfLocked("REPAIRED %s: %s", m.name, n.busy[m])
	delete(n.busy, m)
}

// setPromotionRefusalRate sets the probability that a sentinel refuses to promote.
func (n *nemesis) setPromotionRefusalRate(rate float64) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.promotionRefusalRate = rate
}

func (n *nemesis) randomMachine() *machine {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.w.machines[n.rng.IntN(len(n.w.machines))]
}

func (n *nemesis) killPostgres(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if p := m.server.proc; p != nil {
		n.w.recordFaultLocked("%s: kill -9 of the postmaster", m.name)
		p.kill("killed")
	}
}

func (n *nemesis) crashAgent(m *machine) {
	if !n.reserve(m, "kill -9 of the agent") {
		return
	}
	wait := n.randDuration(50*time.Millisecond, 8*time.Second)
	n.pending.Go(func() {
		m.agent.kill()
		n.awaitRepair(wait)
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
	w.lastFault = time.Now()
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
		n.awaitRepair(wait)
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
	n.later(n.randDuration(200*time.Millisecond, 9*time.Second), func() {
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
	n.later(n.randDuration(200*time.Millisecond, 9*time.Second), func() {
		n.w.mu.Lock()
		s.thaw()
		n.w.mu.Unlock()
		n.release(m)
	})
}

func (n *nemesis) freezePostgres(m *machine) {
	if !n.reserve(m, "PostgreSQL frozen") {
		return
	}
	resume := n.suspendPostgres(m)
	n.later(n.randDuration(200*time.Millisecond, 12*time.Second), func() { resume(); n.release(m) })
}

// suspendPostgres sends SIGSTOP to all processes of the running server.
func (n *nemesis) suspendPostgres(m *machine) (resume func()) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	p := m.server.proc
	if p == nil {
		return func() {}
	}
	n.w.recordFaultLocked("%s: SIGSTOP of PostgreSQL", m.name)
	p.suspended = true
	return func() {
		n.w.mu.Lock()
		defer n.w.mu.Unlock()
		p.suspended = false
		p.cond.Broadcast()
	}
}

func (n *nemesis) freezeMachine(m *machine) {
	if !n.reserve(m, "machine frozen") {
		return
	}
	n.stopMachine(m)
	n.later(n.randDuration(200*time.Millisecond, 9*time.Second), func() { n.resumeMachine(m); n.release(m) })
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
	w, kind := n.w, int(n.randDuration(0, 4))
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
	w.recordFault("partition of kind %d around %s", kind, m.name)
	for _, p := range pairs {
		n.setMachineLinksCut(p[0], p[1], true)
	}
	n.later(n.randDuration(300*time.Millisecond, 12*time.Second), func() {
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
	n.later(n.randDuration(200*time.Millisecond, 3*time.Second), func() { p.applyGate.open(); n.release(m) })
}

func (n *nemesis) slowLink(a, b *machine) {
	if a == b {
		return
	}
	d := n.randDuration(20*time.Millisecond, 400*time.Millisecond)
	n.w.recordFault("network delay of %s from %s to %s", d, a.name, b.name)
	set := func(d time.Duration) {
		for _, from := range []string{a.host, a.pgHost} {
			for _, to := range []string{b.host, b.pgHost} {
				n.w.net.SetDelay(from, to, d)
			}
		}
	}
	set(d)
	n.later(n.randDuration(time.Second, 10*time.Second), func() { set(500 * time.Microsecond) })
}
