package pgmanager

import (
	"context"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// recoveryWatch tracks the progress of WAL replay on a server that does not accept connections yet.
type recoveryWatch struct {
	starting atomic.Pointer[time.Time] // when Observe last found the server starting; nil once it answers
	position atomic.Pointer[[2]fsm.LSN]

	busy        sync.Mutex // guards the fields below
	pid         int
	segmentSize uint64 // the WAL segment size in bytes; 0 until it has been read
	nextReadAt  time.Time
}

const (
	recoveryPollInterval = time.Second
	recoveryMaxAge       = 5 * time.Second // an older position is not reported, because the server may have stopped
)

// RecoveryProgress returns the progress of WAL replay when SQL cannot report it: while the server is starting, or while
// a clone from a backup is recovering. replayLSN is the start of the segment being replayed, or 0. endLSN is the end of
// the WAL in pg_wal, or 0 if it is unknown. Both are for display only. The call does not block.
func (m *Monitor) RecoveryProgress() (replayLSN, endLSN fsm.LSN) {
	if replayLSN, ok := m.staging.ClonePosition(); ok {
		return replayLSN, 0
	}
	if seen, p := m.recovery.starting.Load(), m.recovery.position.Load(); seen != nil && p != nil &&
		time.Since(*seen) < recoveryMaxAge {
		return p[0], p[1]
	}
	return 0, 0
}

// followRecovery updates the replay position of a starting server, at most once per second. It reads in the background,
// because the disk that holds pg_wal may hang. The first read is delayed by a second, so a server that starts quickly
// causes no read at all.
func (m *Monitor) followRecovery(ctx context.Context, postmasterPID int) {
	w, now := &m.recovery, time.Now()
	w.starting.Store(&now)
	if !w.busy.TryLock() {
		return
	}
	if w.pid != postmasterPID {
		w.pid = postmasterPID
		w.segmentSize = 0
		w.nextReadAt = now.Add(recoveryPollInterval)
		w.position.Store(nil)
	}
	if now.Before(w.nextReadAt) {
		w.busy.Unlock()
		return
	}
	w.nextReadAt = now.Add(recoveryPollInterval)
	go func() {
		defer w.busy.Unlock()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
		defer cancel()
		m.readRecovery(ctx)
	}()
}

// recoveryTitlePattern matches the WAL segment name in the title of the startup process. PostgreSQL shows the name even
// with update_process_title off.
var recoveryTitlePattern = regexp.MustCompile(`(?:recovering|waiting for) ([0-9A-F]{24})`)

// readRecovery reads the replay position from the title of the startup process, and the end of the WAL from pg_wal. If
// the title names no segment, the previous positions are kept.
func (m *Monitor) readRecovery(ctx context.Context) {
	pids, _ := m.host.Postmaster.FindChildren("startup")
	if len(pids) == 0 {
		return
	}
	found := recoveryTitlePattern.FindStringSubmatch(host.ReadProcessTitle(pids[0]))
	if found == nil {
		return
	}
	if m.recovery.segmentSize == 0 {
		m.recovery.segmentSize, _ = m.staging.SegmentSize(ctx) // the next reading tries again
	}
	size := m.recovery.segmentSize
	tl, at, ok := pgformat.ParseSegmentName(found[1], size)
	if !ok {
		return
	}
	end := at
	if before := m.recovery.position.Load(); before != nil {
		end = max(end, before[1])
	}
	for ; ctx.Err() == nil; end += fsm.LSN(size) {
		if path := m.host.WALPath(pgformat.SegmentName(tl, end, size)); !m.host.Exists(path) ||
			!m.wal.IsSegmentUsed(path, end) {
			break
		}
	}
	m.recovery.position.Store(&[2]fsm.LSN{at, end})
}
