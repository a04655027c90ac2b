package upgradeops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestStandbyFailurePersists(t *testing.T) {
	stopped, cloning := fsm.Report{State: fsm.StateStopped}, fsm.Report{State: fsm.StateCloning}
	queued := fsm.Report{State: fsm.StateStopped, RuleClass: decide.ClassFormerData}
	began, failures := time.Now(), standbyFailures{}
	for _, step := range []struct {
		name      string
		after     time.Duration
		report    fsm.Report
		hasFailed bool
		wantError bool
	}{
		{"the first failure", 0, stopped, true, false},
		{"another failure soon afterwards", time.Second, stopped, true, false},
		{"a wait for another standby's clone", time.Hour, queued, true, false},
		{"a long attempt", 2 * time.Hour, cloning, true, false},
		{"the failure of that attempt", 3 * time.Hour, stopped, true, true},
		{"the next attempt", 4 * time.Hour, cloning, true, true},
		{"its success", 5 * time.Hour, fsm.Report{State: fsm.StateStreaming}, false, false},
		{"a new failure", 6 * time.Hour, stopped, true, false},
	} {
		n := fsm.Node{ID: "n1", Name: "n1", Report: step.report}
		if step.hasFailed {
			n.Report.Conditions.Add(fsm.ActionFailed.With("no space left on device"))
		}
		err := failures.check(n, began.Add(step.after))
		require.Equal(t, step.wantError, err != nil, "%s: %v", step.name, err)
	}
}
