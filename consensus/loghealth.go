package consensus

import (
	"sync"
	"time"

	"matriarch/fsm"
)

const (
	// unwritableAfter is how long writes to the Raft log must fail or hang before the node reports them.
	unwritableAfter = 5 * time.Second
	// A node reports that its log is behind if it has not applied an index behindAfter after the leader has named that
	// index, and has received behindAnswers further answers from a leader. Without the count, the first answer after a
	// network outage would cause a report.
	behindAfter   = 30 * time.Second
	behindAnswers = 10
)

// logHealth detects that this node's Raft log does not follow the leader's. Nothing else reveals that, because the node
// still answers heartbeats and sends keepalives, and the other voters commit without it.
type logHealth struct {
	mu sync.Mutex

	writeError  error // the first error since the last successful write
	failedSince time.Time
	// hasEntryFailed means that the last write of entries has failed. A mere flush of the store does not disprove that.
	hasEntryFailed bool
	spaceError     error // why the last check could not allocate a page

	awaitedIndex uint64 // an index that the leader has committed
	awaitedSince time.Time
	lateAnswers  int // the answers that have arrived while awaitedIndex was not applied
}

// recordWrite stores the result of a write to the Raft log.
func (h *logHealth) recordWrite(err error, hasEntries bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if hasEntries {
		h.hasEntryFailed = err != nil
	} else if h.hasEntryFailed {
		return
	}
	if err == nil || h.writeError == nil {
		h.writeError, h.failedSince = err, time.Now()
	}
}

func (h *logHealth) recordSpace(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.spaceError = err
}

func (h *logHealth) isOutOfSpace() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.spaceError != nil
}

// recordAnswer compares this node's applied index with the leader's index in the answer to a keepalive.
func (h *logHealth) recordAnswer(applied, leaderIndex uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if applied >= h.awaitedIndex {
		h.awaitedIndex = leaderIndex
		h.awaitedSince = time.Now()
		h.lateAnswers = 0
	} else {
		h.lateAnswers++
	}
}

// LogCondition returns a condition if this node cannot write its Raft log, or otherwise stays behind the leader.
// Otherwise it returns the zero Condition. It never waits for the disk.
func (n *Node) LogCondition() fsm.Condition {
	h := &n.store.health
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.writeError != nil && time.Since(h.failedSince) >= unwritableAfter:
		return fsm.RaftLogUnwritable.With(n.cfg.Dir, h.writeError)
	case h.spaceError != nil:
		return fsm.RaftLogUnwritable.With(n.cfg.Dir, h.spaceError)
	case n.store.writes.isStalledFor(unwritableAfter):
		return fsm.RaftLogHangs.With(n.cfg.Dir)
	case n.State().Index < h.awaitedIndex && h.lateAnswers >= behindAnswers &&
		time.Since(h.awaitedSince) >= behindAfter:
		return fsm.RaftLogBehind.With()
	}
	return fsm.Condition{}
}
