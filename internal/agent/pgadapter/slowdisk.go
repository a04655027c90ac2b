package pgadapter

import (
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager/host"
)

// minSlowFlush is how long a walreceiver must have waited for one flush before its disk counts as slow.
const minSlowFlush = 500 * time.Millisecond

// slowDiskDetector notices that a standby's walreceiver waits long for a disk that still works. The primary sees only
// that the standby does not advance, and would otherwise take it for hung.
type slowDiskDetector struct {
	mu     sync.Mutex
	wait   flushWait // the zero value unless the walreceiver was waiting at the last observation
	slowAt time.Time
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
