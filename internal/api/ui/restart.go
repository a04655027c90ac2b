package ui

import (
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// standbyRestart is a restart of a standby that a visitor has requested. The cluster state does not record how such a
// restart ends, so the group's page follows it in the standby's own status.
type standbyRestart struct {
	node          fsm.Node
	at            time.Time
	oldPostmaster int // the process ID before the restart
	isDone        atomic.Bool
}

// describe says how far the restart has come. The argument is the standby's status, or nil if it does not answer.
func (r *standbyRestart) describe(self *view.Self) string {
	if self != nil && self.Postmaster != 0 && self.Postmaster != r.oldPostmaster && self.Report.IsFollowing() {
		r.isDone.Store(true)
	}
	subject := fmt.Sprintf("The restart of %s requested at %s", r.node.Name, formatTime(r.at))
	switch {
	case r.isDone.Load():
		return subject + " is done."
	case self == nil:
		return subject + " has no known result, because that node does not answer."
	case self.Postmaster == r.oldPostmaster:
		return subject + " is in progress: PostgreSQL has not stopped yet."
	case self.Report.Conditions.Has(fsm.StartFails):
		return subject + " has failed: PostgreSQL does not start."
	}
	return subject + " is in progress: " + self.Reason + "."
}
