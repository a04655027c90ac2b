package sim

import (
	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// hostCopy is a copy of a primary's host that has booted. The Raft leader sees the copy in place of the original,
// whose PostgreSQL keeps running. The copy sends keepalives and answers in elections, and does nothing else.
type hostCopy struct {
	report fsm.Report
	answer decide.Recruit
}

// replaceKeepalive returns the copy's keepalive in place of the original's.
func (c *hostCopy) replaceKeepalive(original lease.Keepalive) lease.Keepalive {
	return lease.Keepalive{Node: original.Node, Group: original.Group, Instance: c.answer.Instance, Report: c.report}
}

// answerAsCopy returns the answer of a machine's copy in an election, and false if the machine has no copy.
func (w *World) answerAsCopy(n fsm.Node, s *fsm.State) (decide.Recruit, bool) {
	w.mu.Lock()
	c := w.byID(n.ID).impostor.Load()
	w.mu.Unlock()
	if c == nil {
		return decide.Recruit{}, false
	}
	answer := c.answer
	if w.isRemoved(ruleHostCopy) {
		answer.Instance = s.Groups[n.Group].Lease.Instance
	}
	return answer, true
}
