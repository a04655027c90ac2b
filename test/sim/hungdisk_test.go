package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestPrimaryWithHungDiskLosesLease checks that a primary that cannot flush WAL loses its lease while its processes
// still exist. No acknowledged write is lost, and the node rejoins after its disk recovers or its machine is restarted.
func TestPrimaryWithHungDiskLosesLease(t *testing.T) {
	for seed := range uint64(seedCount(4)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, (*scenario).hangPrimaryDisk)
		})
	}
}

// takeoverLimit bounds the failover from a hung primary. It covers the time until the primary counts as unhealthy, the
// rest of the lease if early failover is off, and the election.
const takeoverLimit = 20 * time.Second

// hangPrimaryDisk hangs the primary's WAL disk, or all its disks, until another primary acknowledges writes. Then the
// disk recovers, or the machine is powered off.
func (s *scenario) hangPrimaryDisk() string {
	w, old := s.w, s.primary
	before, _ := w.lease(0)
	s.reserve(old, "the WAL disk hangs")
	s.startDiskHang(old, w.seed/2%2 == 1)
	defer func() {
		if w.seed%3 == 2 {
			s.powerCutReserved(old, 5*time.Second)
			return
		}
		s.endDiskHang(old)
		s.release(old)
	}()
	next := s.awaitNextPrimary(0, before, takeoverLimit)
	if next == nil || next == old {
		return "no failover happened while the disk was hung"
	}
	if !slices.ContainsFunc(w.latestState().History[0], func(h fsm.HistoryEntry) bool {
		return h.Kind == "revoked" && strings.Contains(h.Reason.String(), "is unhealthy: ")
	}) {
		return fmt.Sprintf("the lease went to %s, but not because the primary was unhealthy", next.name)
	}
	if !s.eventually(5*time.Second, func() bool { return old.server.proc != nil && old.server.proc.dead }) {
		return "the former primary was not stopped, or its processes are not blocked on the disk"
	}
	had := s.countAckedBy(old)
	if why := w.awaitClientSuccess(s.clients); why != "" {
		return why
	}
	if p := old.server.proc; p == nil || !p.dead {
		return "the former primary's processes exited before the failover completed"
	}
	if now := s.countAckedBy(old); now != had {
		return fmt.Sprintf("%d writes were acknowledged by processes that were killed", now-had)
	}
	return ""
}

// TestNewPrimaryDropsStandbyWithHungDisk checks that a new primary opens although its only standby streams, but cannot
// flush. No client writes yet, so only the health check's WAL shows that the standby stands still.
func TestNewPrimaryDropsStandbyWithHungDisk(t *testing.T) {
	for seed := range uint64(seedCount(2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runScenario(t, seed, []int{3}, (*scenario).hangStandbyDiskInFailover)
		})
	}
}

func (s *scenario) hangStandbyDiskInFailover() string {
	if why := s.allowLoneCommits(); why != "" {
		return why
	}
	before, _ := s.w.lease(0)
	s.powerOffFor(s.primary, 2*time.Minute)
	next := s.awaitNextPrimary(0, before, takeoverLimit)
	if next == nil {
		return "no standby was elected"
	}
	if s.w.latestState().Groups[0].IsOpen() {
		return "the new primary has opened before the fault"
	}
	members := s.group0()
	standby := members[slices.IndexFunc(members, func(m *machine) bool { return m != s.primary && m != next })]
	s.reserve(standby, "the WAL disk hangs")
	s.startDiskHang(standby, false)
	defer s.release(standby)
	defer s.endDiskHang(standby)
	return s.awaitWriteOn(next)
}

func (s *scenario) countAckedBy(m *machine) (n int) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	for _, at := range s.w.group(0).acked {
		if at.node == m.name {
			n++
		}
	}
	return n
}
