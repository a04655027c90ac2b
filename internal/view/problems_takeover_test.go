package view_test

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func enterStage(stage fsm.TakeoverStage) edit {
	return func(st *view.Status) { st.State.Cluster.Takeover.Stage = stage }
}

func TestProblemsInEachTakeoverStage(t *testing.T) {
	for stage, c := range map[fsm.TakeoverStage]struct {
		code, command   string
		observesServers bool
	}{
		fsm.TakeoverPrepared: {"not-managing", "takeover begin", false},
		fsm.TakeoverStopping: {"takeover-incomplete", "takeover begin", false},
		fsm.TakeoverAdopting: {"takeover-incomplete", "takeover begin", true},
		fsm.TakeoverBegun:    {"takeover-unfinished", "takeover finish", true},
		fsm.TakeoverFinished: {"", "", true},
		fsm.TakeoverUndoing:  {"takeover-incomplete", "takeover undo", false},
		fsm.TakeoverUndone:   {"not-managing", "runbook takeover", false},
	} {
		st := statusWith(startFrom(viewtest.NoPrimary), enterStage(stage))
		for _, code := range []string{"not-managing", "takeover-incomplete", "takeover-unfinished", "no-primary"} {
			p, want := problemOf(st, code), code == c.code || code == "no-primary" && c.observesServers
			if (p.Code != "") != want || code == c.code && !strings.Contains(p.Step.Command, c.command) {
				t.Errorf("stage %s, problem %s: %+v", stage, code, p)
			}
		}
	}
}
