package consensus

import (
	"sync"
	"time"

	"matriarch/internal/util/poll"
)

const (
	// slowWrite is the duration from which a write's progress is examined.
	slowWrite = 100 * time.Millisecond
	// maxWriteTime is the duration after which a write counts as hung, although its disk completes other writes.
	maxWriteTime = time.Minute
)

// writeTimer distinguishes a slow write from a hung one. It times one write at a time.
type writeTimer struct {
	// countDiskWrites is Config.CountDiskWrites. If it is nil, a write makes no progress until it ends.
	countDiskWrites func() uint64

	mu           sync.Mutex
	began        time.Time // zero between writes
	endedAt      time.Time // of the last write
	stall        poll.StallTimer[uint64]
	lastDuration time.Duration
}

func (w *writeTimer) begin() (end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	began := time.Now()
	w.began, w.stall = began, poll.StallTimer[uint64]{}
	w.stall.Observe(began, 0)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.began, w.lastDuration = time.Time{}, time.Since(began)
		w.endedAt = time.Now()
	}
}

// isIdleFor reports whether no write has been in progress for the given time.
func (w *writeTimer) isIdleFor(d time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.began.IsZero() && time.Since(w.endedAt) >= d
}

func (w *writeTimer) isWriting() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.began.IsZero()
}

// isStalledFor reports whether the current write has made no progress for longer than limit.
func (w *writeTimer) isStalledFor(limit time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch elapsed := time.Since(w.began); {
	case w.began.IsZero() || elapsed < slowWrite:
		return false
	case w.countDiskWrites == nil || elapsed > maxWriteTime:
		return elapsed > limit
	}
	return w.stall.Observe(time.Now(), w.countDiskWrites()) > limit
}

// getLastDuration returns how long the last completed write took.
func (w *writeTimer) getLastDuration() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastDuration
}
