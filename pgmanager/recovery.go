package pgmanager

import (
	"context"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// recoveryWatch follows the replay of a server that accepts no connections yet.
type recoveryWatch struct {
	starting atomic.Pointer[time.Time] // when Observe last found the server starting; nil once it answers
	position atomic.Pointer[[2]fsm.LSN]

	busy sync.Mutex // guards the rest
	pid  int
	size uint64 // of a segment; 0 until it has been read
	next time.Time
}

const (
	recoveryEvery = time.Second
	recoveryStale = 5 * time.Second // a stopped server is not observed
)

// RecoveryProgress returns the position of a replay that SQL cannot report: that of a starting server, or of a clone
// from a backup. at is the start of the segment being replayed, or 0. end is the end of the WAL in pg_wal, if it is
// known. Both are for display only. The call does not block.
func (m *Monitor) RecoveryProgress() (at, end fsm.LSN) {
	if at, ok := m.staging.ClonePosition(); ok {
		return at, 0
	}
	if seen, p := m.recovery.starting.Load(), m.recovery.position.Load(); seen != nil && p != nil &&
		time.Since(*seen) < recoveryStale {
		return p[0], p[1]
	}
	return 0, 0
}

// followRecovery reads the position in the background, because the disk of pg_wal may hang. A quick start ends before
// the first reading.
func (m *Monitor) followRecovery(ctx context.Context, postmaster int) {
	w, now := &m.recovery, time.Now()
	w.starting.Store(&now)
	if !w.busy.TryLock() {
		return
	}
	if w.pid != postmaster {
		w.pid, w.size, w.next = postmaster, 0, now.Add(recoveryEvery)
		w.position.Store(nil)
	}
	if now.Before(w.next) {
		w.busy.Unlock()
		return
	}
	w.next = now.Add(recoveryEvery)
	go func() {
		defer w.busy.Unlock()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
		defer cancel()
		m.readRecovery(ctx)
	}()
}

// recovering matches the segment in the title of the startup process, which has it even with update_process_title off.
var recovering = regexp.MustCompile(`(?:recovering|waiting for) ([0-9A-F]{24})`)

// readRecovery reads the position from the title of the startup process. It keeps the last one if the title has none.
func (m *Monitor) readRecovery(ctx context.Context) {
	pids, _ := m.host.Postmaster.FindChildren("startup")
	if len(pids) == 0 {
		return
	}
	found := recovering.FindStringSubmatch(host.ReadProcessTitle(pids[0]))
	if found == nil {
		return
	}
	if m.recovery.size == 0 {
		m.recovery.size, _ = m.staging.SegmentSize(ctx) // the next reading tries again
	}
	size := m.recovery.size
	tl, at, ok := pgconf.ParseSegmentName(found[1], size)
	if !ok {
		return
	}
	end := at
	if before := m.recovery.position.Load(); before != nil {
		end = max(end, before[1])
	}
	for ; ctx.Err() == nil; end += fsm.LSN(size) {
		if path := m.host.WALPath(pgconf.SegmentName(tl, end, size)); !m.host.Exists(path) ||
			!m.wal.IsSegmentUsed(path, end) {
			break
		}
	}
	m.recovery.position.Store(&[2]fsm.LSN{at, end})
}
