package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestSlowIsNotDead checks the rule that Matriarch stops a primary or gives up synchronous commits only when something
// makes no progress. Disks and links are slow but advance, and an import leaves the standbys far behind.
func TestSlowIsNotDead(t *testing.T) {
	for seed := range uint64(seedCount(4)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, (*scenario).slowDown, func(w *World) { w.clientTimeout = 2 * time.Minute })
		})
	}
}

func (s *scenario) slowDown() string {
	const walRate, importTime = 100, 15 * time.Second
	w := s.w
	before, ackedBefore := w.latestState(), s.countAckedBy(s.primary)
	for _, m := range w.machines {
		longestFlush := 4 * time.Second
		if m == s.primary { // This is longer than unhealthy_after.
			longestFlush = 8 * time.Second
		}
		flushTime := s.randDuration(longestFlush/8, longestFlush)
		m.flushTime.Store(int64(flushTime))
		w.logf("%s: a flush takes %s", m.name, flushTime)
	}
	w.mu.Lock()
	for _, m := range w.machines {
		m.walRate = walRate
	}
	d := s.primary.server.dir
	for range walRate * importTime / time.Second {
		w.lastID++
		d.wal = append(d.wal, record{id: w.lastID, tl: d.tl})
	}
	s.primary.server.proc.cond.Broadcast()
	w.mu.Unlock()
	s.slowLink(s.primary, s.candidate)
	_ = sleep(s.ctx, 8*importTime)
	ackedWhileSlow := s.countAckedBy(s.primary) - ackedBefore
	w.mu.Lock()
	for _, m := range w.machines {
		m.flushTime.Store(0)
		m.walRate = 0
	}
	w.mu.Unlock()
	_ = sleep(s.ctx, 2*importTime) // The Raft log now shows everything that was decided meanwhile.
	if ackedWhileSlow < 2 {
		return "the primary acknowledged no write while it was slow"
	}
	return findNeedlessHarm(before, w.latestState())
}

// findNeedlessHarm describes an event between two states that only a fault would justify, or returns "".
func findNeedlessHarm(before, after *fsm.State) string {
	harmful := []fsm.EventKind{
		fsm.EventRevoked, fsm.EventExpired, fsm.EventReleased, fsm.EventUnhealthy, fsm.EventSyncProposed,
	}
	for _, h := range after.History[0] {
		if h.Index > before.Index && slices.Contains(harmful, h.Kind) {
			return fmt.Sprintf("everything made progress, but the history has the event %s: %s", h.Kind, h.Reason)
		}
	}
	return ""
}
