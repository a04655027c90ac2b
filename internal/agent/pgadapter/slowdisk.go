package pgadapter

import (
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

const (
	// minSlowFlush is how long a walreceiver must have waited for one flush before its disk counts as slow.
	minSlowFlush = 500 * time.Millisecond
	// receiverHangsAfter is how long a walreceiver may show no sign of work before an earlier slow flush stops
	// excusing it.
	receiverHangsAfter = 3 * time.Second
	// A walreceiver without a sign of work is asked to exit after terminateReceiverAfter, and PostgreSQL starts
	// another. If it still hangs receiverExitTimeout later, it is killed, which restarts the standby.
	terminateReceiverAfter, receiverExitTimeout = 5 * time.Second, 2 * time.Second
)

// slowDiskDetector notices that a standby's walreceiver waits long for a disk that still works. The primary sees only
// that the standby does not advance, and would otherwise take it for hung.
type slowDiskDetector struct {
	mu     sync.Mutex
	wait   flushWait // the zero value unless the walreceiver was waiting at the last observation
	slowAt time.Time

	last         receiverSigns
	workedAt     time.Time
	terminatedAt time.Time // when the walreceiver was first asked to exit; zero if it has worked since
}

// receiverSigns changes while a walreceiver works.
type receiverSigns struct {
	pid        int
	wakeups    uint64
	diskWrites uint64 // 0 unless the walreceiver waits for the disk
}

// measureHang records an observation of the walreceiver. It returns for how long that process has neither run, nor
// waited for WAL or for a disk that works.
func (d *slowDiskDetector) measureHang(now time.Time, signs receiverSigns, isReady func() bool) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if signs != d.last || isReady() {
		d.last, d.workedAt, d.terminatedAt = signs, now, time.Time{}
	}
	return now.Sub(d.workedAt)
}

// recordTermination notes that the hung walreceiver is asked to exit. It returns the time since the first such request.
func (d *slowDiskDetector) recordTermination(now time.Time) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.terminatedAt.IsZero() {
		d.terminatedAt = now
	}
	return now.Sub(d.terminatedAt)
}

// flushWait describes a standby when its walreceiver was first seen to wait for the disk.
type flushWait struct {
	at         time.Time
	flushed    fsm.LSN
	diskWrites uint64
}

// check records an observation of the walreceiver. It returns the condition fsm.DiskSlow if the disk was recently slow,
// and otherwise the zero Condition.
func (d *slowDiskDetector) check(
	now time.Time, receiver host.Process, flushed fsm.LSN, countDiskWrites func() uint64,
) fsm.Condition {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !receiver.IsWaitingForDisk:
		d.wait = flushWait{}
	case d.wait.at.IsZero() || d.wait.flushed != flushed:
		d.wait = flushWait{now, flushed, countDiskWrites()}
	case now.Sub(d.wait.at) >= minSlowFlush && countDiskWrites() > d.wait.diskWrites:
		d.wait, d.slowAt = flushWait{now, flushed, countDiskWrites()}, now
	}
	if now.Sub(d.slowAt) < decide.SlownessLifetime {
		return fsm.DiskSlow.With()
	}
	return fsm.Condition{}
}

// observeReceiver adds to a standby's observation whether its walreceiver is slow or hung. It ends one that
// stays hung, because commits may have no other standby to wait for.
func (ob *Observer) observeReceiver(g fsm.Group, o pgmanager.Observation, out *agent.Observation) {
	now, h, disk := time.Now(), ob.pg.Host, ob.pg.Data.WALDisk()
	receiver, _ := host.ReadProcess(o.Receiver.PID)
	out.Conditions.Add(ob.slowDisk.check(now, receiver, o.ReceiveLSN, disk.CountWrites))
	signs := receiverSigns{pid: receiver.PID, wakeups: h.CountWakeups(receiver.PID)}
	if receiver.IsWaitingForDisk {
		signs.diskWrites = disk.CountWrites()
	}
	hang := ob.slowDisk.measureHang(now, signs, func() bool {
		return receiver.IsRunnable || h.IsWaitingForEvents(receiver.PID)
	})
	out.IsReceiverHung = hang >= receiverHangsAfter
	isHopeless := hang >= terminateReceiverAfter && !receiver.IsWaitingForDisk
	if !isHopeless || signs.wakeups == 0 || g.Maintenance != nil { // Some kernels count no wakeups.
		return
	}
	// The walreceiver may wait for a lock whose holder waits for the disk. A restart would not help then.
	kills := ob.slowDisk.recordTermination(now) >= receiverExitTimeout && !ob.pg.Monitor.ReadActivity().IsWaitingForDisk
	err := h.Postmaster.EndHungWALReceiver(receiver.PID, kills)
	ob.log.Warn("ending the walreceiver, because it hangs", "pid", receiver.PID, "kill", kills, "error", err)
}
