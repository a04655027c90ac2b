package sim

import (
	"context"
	"slices"
	"time"
)

// diskHang is the state of a disk that accepts writes but does not complete them.
type hang struct {
	whole bool // The hang affects all of PostgreSQL's files, not only the WAL.
	over  chan struct{}
}

// pendingWrite is a write that was in progress when the disk hung. It may reach the disk even if its process is killed.
type flight struct{ land func() }

// hangDisk hangs the WAL disk, or all of PostgreSQL's disks. Sessions and walsenders can still read flushed data. The
// mutex is held.
func (m *machine) hang(whole bool) { m.hung = &hang{whole: whole, over: make(chan struct{})} }

// recoverDisk ends a disk hang. If the server was killed meanwhile, some of its pending writes may reach the disk, but
// none is acknowledged. The mutex is held.
func (m *machine) diskBack() {
	if m.hung == nil {
		return
	}
	close(m.hung.over)
	m.hung = nil
	p := m.server.proc
	if p == nil {
		return
	}
	p.asleep = false
	p.cond.Broadcast()
	if !p.dead {
		return
	}
	landed := m.w.rng.IntN(len(p.flights) + 1)
	for _, f := range p.flights[:landed] {
		f.land()
	}
	p.w.noteLocked("%s: the last PostgreSQL process exited, %d of %d pending writes reached the disk",
		m.name, landed, len(p.flights))
	p.vanish()
}

// dataDiskResponds reports whether files other than the WAL can be written.
func (m *machine) answers() bool { return m.hung == nil || !m.hung.whole }

// canFlush reports whether the WAL disk responds. The model's WAL contains only flushed records.
func (p *proc) flushes() bool { return p.m.hung == nil }

// awaitFlush waits until WAL can be flushed. Canceling ctx releases the caller, but the simulated process remains in
// uninterruptible sleep. The mutex is held.
func (p *proc) flushed(ctx context.Context) error {
	return p.await(ctx, func() bool {
		p.asleep = p.asleep || !p.flushes()
		return p.flushes()
	})
}

// write calls land, which changes the WAL, as soon as the disk responds. The mutex is held.
func (p *proc) write(ctx context.Context, land func()) error {
	f := &flight{land}
	p.flights = append(p.flights, f)
	if err := p.flushed(ctx); err != nil {
		return err
	}
	p.flights = slices.DeleteFunc(p.flights, func(o *flight) bool { return o == f })
	p.cond.Broadcast()
	land()
	return nil
}

// hangRaftDisk blocks writes to one node's Raft log.
func (n *nemesis) hungLog(m *machine) {
	p := m.agent
	if p == nil || !n.take(m, "the Raft log disk hangs") {
		return
	}
	p.disk.shut()
	n.later(n.w.draw(200*time.Millisecond, 6*time.Second), func() { p.disk.open(); n.free(m) })
}

// hangWALDisk blocks WAL flushes, briefly or until the server counts as unhealthy. Then the disk recovers, or the
// machine is powered off.
func (n *nemesis) hungDisk(m *machine) {
	what, whole := "the WAL disk hangs", n.w.chance(0.3)
	if whole {
		what = "all PostgreSQL disks hang"
	}
	if !n.take(m, what) {
		return
	}
	n.stick(m, whole)
	long := n.w.draw(200*time.Millisecond, 9*time.Second)
	if n.w.chance(0.6) {
		long = n.w.draw(6*time.Second, 20*time.Second)
	}
	if n.w.chance(0.3) {
		wait := n.awhile()
		n.later(long, func() { n.w.note("FAULT %s: powered off", m.name); n.off(m, wait) })
		return
	}
	n.later(long, func() { n.mend(m); n.free(m) })
}

func (n *nemesis) stick(m *machine, whole bool) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	m.hang(whole)
}

func (n *nemesis) mend(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	m.diskBack()
}
