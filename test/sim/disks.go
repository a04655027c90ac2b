package sim

import (
	"context"
	"slices"
	"time"

	"matriarch/fsm"
)

// diskHang is the state of a disk that accepts writes but does not complete them.
type diskHang struct {
	volumes volumeSet
	done    chan struct{}
}

// volumeSet is a set of a server's file systems.
type volumeSet int

const (
	walVolume volumeSet = 1 << iota
	dataVolume
	tablespaceVolume
	allVolumes = walVolume | dataVolume | tablespaceVolume
)

// affects reports whether one of the volumes hangs. The receiver may be nil.
func (h *diskHang) affects(volumes volumeSet) bool { return h != nil && h.volumes&volumes != 0 }

// diskUsage says how full PostgreSQL's disk is.
type diskUsage int

const (
	diskHasSpace   diskUsage = iota
	diskNearlyFull           // Writes still succeed.
	diskFull                 // The server starts, but a commit crashes it.
)

// pendingWrite is a write that was in progress when the disk hung. It may reach the disk even if its process is killed.
type pendingWrite struct{ land func() }

// recoverDisk ends a disk hang. If the server was killed meanwhile, some of its pending writes may reach the disk, but
// none is acknowledged. The mutex is held.
func (m *machine) recoverDisk() {
	if m.hung == nil {
		return
	}
	close(m.hung.done)
	m.hung = nil
	p := m.server.proc
	if p == nil {
		return
	}
	p.blockedOnDisk = false
	p.cond.Broadcast()
	if !p.dead {
		return
	}
	landed := m.w.rng.IntN(len(p.pendingWrites) + 1)
	for _, f := range p.pendingWrites[:landed] {
		f.land()
	}
	p.w.logfLocked("%s: the last PostgreSQL process exited, %d of %d pending writes reached the disk",
		m.name, landed, len(p.pendingWrites))
	p.reap()
}

// dataDiskResponds reports whether the data directory can be written.
func (m *machine) dataDiskResponds() bool { return !m.hung.affects(dataVolume) }

// canFlush reports whether the WAL disk responds. The model's WAL contains only flushed records.
func (p *proc) canFlush() bool { return !p.m.hung.affects(walVolume) }

// awaitTables waits until a client's tables can be extended. They are in the data directory and in a tablespace. A hang
// that includes the WAL is left to the flush. The mutex is held.
func (p *proc) awaitTables() error {
	return p.await(p.ctx, func() bool {
		isBlocked := p.m.hung != nil && p.canFlush()
		p.blockedOnDisk = p.blockedOnDisk || isBlocked
		return !isBlocked
	})
}

// awaitFlush waits until WAL can be flushed. Canceling ctx releases the caller, but the simulated process remains in
// uninterruptible sleep. The mutex is held.
func (p *proc) awaitFlush(ctx context.Context) error {
	if d := time.Duration(p.m.flushTime.Load()); d > 0 {
		p.slowFlushes++
		p.w.mu.Unlock()
		_ = sleep(ctx, d) // The wait below returns the error.
		p.w.mu.Lock()
		p.slowFlushes--
	}
	return p.await(ctx, func() bool {
		p.blockedOnDisk = p.blockedOnDisk || !p.canFlush()
		return p.canFlush()
	})
}

// write calls land, which changes the WAL, as soon as the disk responds. The mutex is held.
func (p *proc) write(ctx context.Context, land func()) error {
	f := &pendingWrite{land}
	p.pendingWrites = append(p.pendingWrites, f)
	if err := p.awaitFlush(ctx); err != nil {
		return err
	}
	p.pendingWrites = slices.DeleteFunc(p.pendingWrites, func(o *pendingWrite) bool { return o == f })
	p.cond.Broadcast()
	land()
	return nil
}

// countDiskWrites models the counter of a disk. A slow disk completes a write every 500 ms, however long a flush takes.
// A write to the Raft log that began while the disk was slow keeps it busy until that write ends.
func (m *machine) countDiskWrites(isHung bool) uint64 {
	if isHung || m.flushTime.Load() == 0 && m.slowRaftWrites.Load() == 0 {
		return 0
	}
	return uint64(time.Since(m.w.startTime) / (500 * time.Millisecond))
}

// writeRaftLog waits for one write to the Raft log, which needs two flushes.
func (p *process) writeRaftLog() {
	p.diskGate.pass()
	if d := time.Duration(p.m.flushTime.Load()); d > 0 {
		p.m.slowRaftWrites.Add(1)
		defer p.m.slowRaftWrites.Add(-1)
		_ = sleep(p.m.w.ctx, 2*d)
	}
}

func (p *process) countRaftDiskWrites() uint64 { return p.m.countDiskWrites(!p.diskGate.isOpen()) }

func (h executor) ReadActivity() fsm.ServerActivity {
	h.s.w.mu.Lock()
	defer h.s.w.mu.Unlock()
	p := h.s.proc
	return fsm.ServerActivity{
		WALDiskWrites:    h.s.m.countDiskWrites(h.s.m.hung.affects(walVolume)),
		IsWaitingForDisk: p != nil && (p.slowFlushes > 0 || p.blockedOnDisk),
	}
}

// hangRaftDisk blocks writes to one node's Raft log.
func (n *nemesis) hangRaftDisk(m *machine) {
	p := m.agent
	if p == nil || !n.reserve(m, "the Raft log disk hangs") {
		return
	}
	p.diskGate.shut()
	n.later(n.randDuration(200*time.Millisecond, 6*time.Second), func() { p.diskGate.open(); n.release(m) })
}

// hangWALDisk blocks WAL flushes, briefly or until the server counts as unhealthy. Then the disk recovers, or the
// machine is powered off.
func (n *nemesis) hangWALDisk(m *machine) {
	what, whole := "the WAL disk hangs", n.chance(0.3)
	if whole {
		what = "all PostgreSQL disks hang"
	}
	if !n.reserve(m, what) {
		return
	}
	n.startDiskHang(m, whole)
	long := n.randDuration(200*time.Millisecond, 9*time.Second)
	if n.chance(0.6) {
		long = n.randDuration(6*time.Second, 20*time.Second)
	}
	if n.chance(0.3) {
		wait := n.randomOutage()
		n.later(long, func() { n.w.recordFault("%s: powered off", m.name); n.powerCutReserved(m, wait) })
		return
	}
	n.later(long, func() { n.endDiskHang(m); n.release(m) })
}

// startDiskHang hangs the WAL disk, or all of PostgreSQL's disks.
func (n *nemesis) startDiskHang(m *machine, whole bool) {
	volumes := walVolume
	if whole {
		volumes = allVolumes
	}
	n.hangVolumes(m, volumes)
}

// hangVolumes blocks all writes to some volumes. Sessions and walsenders can still read flushed data.
func (n *nemesis) hangVolumes(m *machine, volumes volumeSet) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.w.lastFault = time.Now()
	m.hung = &diskHang{volumes: volumes, done: make(chan struct{})}
}

func (n *nemesis) endDiskHang(m *machine) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	m.recoverDisk()
}
