package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
)

// TestPrimaryWithHungDiskLosesLease checks that a primary that cannot flush WAL loses its lease while its processes
// still exist. No acknowledged write is lost, and the node rejoins after its disk recovers or its machine is restarted.
func TestHungHolder(t *testing.T) {
	for seed := range uint64(manySeeds(4)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			act(t, seed, []int{3}, (*scene).hungHolder)
		})
	}
}

// takeoverLimit bounds the failover from a hung primary. It covers the time until the primary counts as unhealthy, the
// rest of the lease if early failover is off, and the election.
const takeoverLimit = 20 * time.Second

// hangPrimaryDisk hangs the primary's WAL disk, or all its disks, until another primary acknowledges writes. Then the
// disk recovers, or the machine is powered off.
func (s *scene) hungHolder() string {
	w, old := s.w, s.old
	before, _ := w.lease(0)
	s.take(old, "the WAL disk hangs")
	s.stick(old, w.seed/2%2 == 1)
	defer func() {
		if w.seed%3 == 2 {
			s.off(old, 5*time.Second)
			return
		}
		s.mend(old)
		s.free(old)
	}()
	next := s.nextHolder(0, before, takeoverLimit)
	if next == nil || next == old {
		return "no failover happened while the disk was hung"
	}
	if !slices.ContainsFunc(w.known().History[0], func(h fsm.HistoryEntry) bool {
		return h.Kind == "revoked" && strings.Contains(wording.Describe(h.Reason), "is unhealthy: ")
	}) {
		return fmt.Sprintf("the lease went to %s, but not because the primary was unhealthy", next.name)
	}
	if !s.soon(5*time.Second, func() bool { return old.server.proc != nil && old.server.proc.dead }) {
		return "the former primary was not stopped, or its processes are not blocked on the disk"
	}
	had := s.ackedBy(old)
	if why := w.writable(s.clients); why != "" {
		return why
	}
	if p := old.server.proc; p == nil || !p.dead {
		return "the former primary's processes exited before the failover completed"
	}
	if now := s.ackedBy(old); now != had {
		return fmt.Sprintf("%d writes were acknowledged by processes that were killed", now-had)
	}
	return ""
}

func (s *scene) ackedBy(m *machine) (n int) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	for _, at := range s.w.group(0).acked {
		if at.node == m.name {
			n++
		}
	}
	return n
}
