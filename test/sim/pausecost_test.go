package sim

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// pauseCost is the work of a switchover from the order to stop the primary until its successor is open.
type pauseCost struct {
	entries      int // in the Raft log
	groupChanges int // the entries that change the group; the others carry reports, or announce a commit
	// The candidate's reloads and durable writes count from the end of the shutdown.
	reloads, flushes int
}

// TestCostOfAPause limits the work for which the clients of each switchover wait. The candidates keep up with their
// WAL, because one that does not must reload as in a failover.
func TestCostOfAPause(t *testing.T) {
	const pauses = 8
	const meanEntries = 12 // The number of reports that fall into a pause varies.
	isTooHigh := func(c pauseCost) bool { return c.groupChanges > 3 || c.reloads > 1 || c.flushes > 4 }
	runScenario(t, 1, []int{3}, func(s *scenario) string {
		var costs []pauseCost
		entries := 0
		for range pauses {
			cost, why := s.measurePause()
			if why != "" {
				return why
			}
			costs = append(costs, cost)
			entries += cost.entries
			_ = sleep(s.ctx, 3*time.Second) // The former primary may be the next candidate.
		}
		if entries > pauses*meanEntries || slices.ContainsFunc(costs, isTooHigh) {
			return fmt.Sprintf("the pauses cost too much: %+v", costs)
		}
		return ""
	}, func(w *World) { w.replaysAtOnce = true })
}

func (s *scenario) measurePause() (cost pauseCost, why string) {
	_, standbys := s.primaryAndStandbys(0)
	s.candidate = standbys[0]
	server := s.candidate.server
	var last *fsm.State
	var reloadsBefore, flushesBefore int
	s.w.mu.Lock()
	s.w.watchers = append(s.w.watchers, func(next *fsm.State) bool {
		g := next.Groups[0]
		if !g.Op.IsIrreversible() || last != nil && next.Index <= last.Index {
			return false
		}
		if last != nil {
			cost.entries += int(next.Index - last.Index)
			if !reflect.DeepEqual(g, last.Groups[0]) {
				cost.groupChanges++
			}
			if last.Groups[0].Op.Phase == fsm.Demote {
				reloadsBefore, flushesBefore = server.proc.version, server.flushes
			}
		}
		last = next
		return g.Op.Phase == fsm.Resume
	})
	s.w.mu.Unlock()
	if err := s.submit(s.candidate, 0, s.operation(fsm.Switchover, true)); err != nil {
		return cost, "refused: " + err.Error()
	}
	for isOpen, end := false, time.Now().Add(30*time.Second); !isOpen && time.Now().Before(end); {
		_ = sleep(s.ctx, time.Millisecond)
		s.w.mu.Lock()
		isOpen = server.proc.primary && server.conf.Phase == decide.Open
		cost.reloads, cost.flushes = server.proc.version-reloadsBefore, server.flushes-flushesBefore
		s.w.mu.Unlock()
	}
	if op := s.awaitOperation(30 * time.Second); op == nil || !op.Succeeded() {
		return cost, fmt.Sprintf("the switchover has not succeeded: %+v", op)
	}
	return cost, s.w.converge(1, 10*time.Second)
}
