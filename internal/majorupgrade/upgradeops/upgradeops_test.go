package upgradeops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// newUpgradedStatus returns the status after a final upgrade, in which a standby has sent the given report.
func newUpgradedStatus(standby fsm.Report) view.Status {
	st := viewtest.Healthy()
	st.State.Cluster.Upgrade.Phase = fsm.UpgradeAnalyzing
	viewtest.ChangeNode(&st, viewtest.Work1, func(n *fsm.Node) { n.Report = standby })
	return st
}

func TestStandbyFailurePersists(t *testing.T) {
	cloneFails := fsm.Conditions{fsm.ActionFailed.With("no space left on device")}
	startFails := fsm.Conditions{fsm.ServerExited.With("could not bind")}
	stopped := fsm.Report{State: fsm.StateStopped, Conditions: cloneFails}
	queued := fsm.Report{State: fsm.StateStopped, RuleClass: decide.ClassFormerData, Conditions: cloneFails}
	exited := fsm.Report{State: fsm.StateStopped, Conditions: startFails}
	exitedSilently := fsm.Report{State: fsm.StateStopped, Conditions: fsm.Conditions{fsm.StartFails.With()}}
	began, failures := time.Now(), standbyFailures{}
	for _, step := range []struct {
		name      string
		after     time.Duration
		report    fsm.Report
		wantError string
	}{
		{"the first failure", 0, stopped, ""},
		{"another failure soon afterwards", time.Second, stopped, ""},
		{"a wait for another standby's clone", time.Hour, queued, ""},
		{"a long attempt", 2 * time.Hour, fsm.Report{State: fsm.StateCloning, Conditions: cloneFails}, ""},
		{"the failure of that attempt", 3 * time.Hour, stopped, "no space left on device"},
		{"a success", 4 * time.Hour, fsm.Report{State: fsm.StateStreaming}, ""},
		{"a failed start", 5 * time.Hour, exited, ""},
		{"a failed start much later", 6 * time.Hour, exited, "could not bind"},
		{"a failed start without a message", 7 * time.Hour, exitedSilently, "PostgreSQL fails to start"},
	} {
		err := failures.update(newUpgradedStatus(step.report), began.Add(step.after))
		if step.wantError == "" {
			require.NoError(t, err, step.name)
		} else {
			require.ErrorContains(t, err, step.wantError, step.name)
		}
	}
}
