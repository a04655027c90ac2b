package view_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/majorupgrade/upgradeops"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestOldDataIsNotAdvisedWhileCloneResponds(t *testing.T) {
	oldData := editStandby(func(r *fsm.Report) { *r = fsm.Report{RuleClass: decide.ClassFormerData} })
	for silence, want := range map[time.Duration]string{0: "matriarch explain", time.Hour: "--convert work1-1"} {
		st := statusWith(startFrom(viewtest.NoPrimary), oldData, func(st *view.Status) {
			st.State.Nodes["clone"] = fsm.Node{
				ID: "clone", Name: "work1-3", Group: 1,
				Tags: fsm.Tags{NoFailover: true}, Report: fsm.Report{State: fsm.StateStopped},
			}
			st.SinceKeepalive[viewtest.Work1], st.SinceKeepalive["clone"] = 0, silence
		})
		if p := problemOf(st, "no-primary"); !strings.Contains(p.Next, want) {
			t.Errorf("the clone is silent for %s: got %q, want %q", silence, p.Next, want)
		}
		err := upgradeops.CheckStandby(st, fsm.UpgradeBegin{Standby: viewtest.Work1, AcceptLoss: true})
		if strings.Contains(fmt.Sprint(err), "work1-3 may have upgraded data") != (silence == 0) {
			t.Errorf("the clone is silent for %s: --convert disagrees with the advice: %v", silence, err)
		}
	}
}
