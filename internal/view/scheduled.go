package view

import (
	"fmt"

	"matriarch/fsm"
)

// OperationName names an operation with its target, as in "switchover to db2" or "restart of the primary".
func OperationName(s *fsm.State, op fsm.Operation) string {
	if op.Kind == fsm.Restart {
		return "restart of the primary"
	}
	return string(op.Kind) + when(op.To != "", " to "+s.Name(op.To))
}

// ScheduleWarning returns a reminder of the group's scheduled operation, for the plan of another change. It returns ""
// if nothing is scheduled.
func ScheduleWarning(s *fsm.State, g fsm.Group) string {
	op := g.Scheduled
	if op == nil {
		return ""
	}
	return fmt.Sprintf("the %s stays scheduled for %s, as %s requested; 'matriarch %s%s --cancel' cancels it",
		OperationName(s, *op), Time(op.Due, nil), op.By, op.Kind, s.Label(g.ID).Flag())
}
