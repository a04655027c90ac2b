package render

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

func raftText(r view.RaftView) string {
	out := fmt.Sprintf("leader %s (not necessarily the primary), term %d, voters %s", cmp.Or(r.Leader, "none"), r.Term,
		strings.Join(r.Voters, " "))
	if r.SlowestTickMS > 0 {
		out += fmt.Sprintf(", slowest commit %d ms", r.SlowestTickMS)
	}
	if r.LastContactMS > 2000 {
		out += fmt.Sprintf(", last contact %d ms ago", r.LastContactMS)
	}
	return out
}

// OperationText describes a running or scheduled switchover, failover or restart. The argument now is the current time,
// from which the operation's age is computed.
func OperationText(op view.OperationView, now time.Time) string {
	what := fmt.Sprintf("%s to %s", op.Kind, cmp.Or(op.To, "the best candidate"))
	if op.Kind == fsm.Restart {
		what = "restart of the primary"
	}
	if op.Phase == "" && !op.Due.IsZero() {
		return fmt.Sprintf("%s planned for %s by %s", what, Time(op.Due), op.By)
	}
	out := fmt.Sprintf("%s requested by %s %s ago", what, op.By, Age(now, op.At))
	if op.Phase != "" {
		out += ", current step: " + op.Phase.Describe(op.Kind)
	}
	if op.Phase == fsm.Check {
		out += " (the primary keeps serving)"
	}
	if op.Trust {
		out += ", trusting the candidate's data"
	}
	if op.AcceptLoss {
		out += ", data loss accepted"
	}
	return out
}

// StateText formats a member's state for a table cell. It adds the member's upstream server, its configured replay
// delay and a pending restart, where they apply.
func StateText(m view.Member) string {
	text := string(m.State)
	if m.Upstream != "" {
		text += " from " + m.Upstream
	}
	if m.Delay != "" {
		text += ", delayed by " + m.Delay
	}
	if m.PendingRestart {
		text += ", restart pending"
	}
	return text
}

// GroupNumber formats the number of a member's group for a table cell. It returns "" for an arbiter.
func GroupNumber(m view.Member) string {
	if m.Role == view.RoleArbiter {
		return ""
	}
	return strconv.Itoa(int(m.Group))
}

// UnlessZero formats a number, such as a timeline or a process ID, or returns "" if it is zero and therefore unknown.
func UnlessZero[N ~int | ~uint32](number N) string {
	if number == 0 {
		return ""
	}
	return strconv.Itoa(int(number))
}

// lagText formats a standby's lag. It returns "" for a primary and for an arbiter.
func lagText(m view.Member, n *int64) string {
	switch {
	case m.Role == view.RolePrimary || m.Role == wasPrimary || m.Role == view.RoleArbiter:
		return ""
	case n == nil:
		return "unknown"
	}
	return progress.Size(*n)
}

// TagText formats a node's tags in the order of their names.
func TagText(tags map[string]any) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		if tags[k] != true {
			k = fmt.Sprintf("%s: %v", k, tags[k])
		}
		parts = append(parts, k)
	}
	return strings.Join(parts, ", ")
}

// YesNo formats a boolean for a table.
func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
