package view_test

import (
	"slices"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func failProbe(id fsm.NodeID, step fsm.ProbeStep, message string) edit {
	return editReport(id, func(r *fsm.Report) {
		r.Clients.Failure = fsm.ProbeFailure{Database: "app", Step: step, Error: message}
	})
}

func TestOnlyAClientProbeProvesHealth(t *testing.T) {
	for name, tc := range map[string]struct {
		st   view.Status
		want []view.ProblemCode // the problems that fail the check
	}{
		"a recent success": {viewtest.Healthy(), nil},
		"the success of an earlier primary": {
			statusWith(editPrimary(func(r *fsm.Report) { r.Clients.Epoch.N-- })), []view.ProblemCode{"health-unknown"},
		},
		"a worker does not answer the coordinator": {
			statusWith(failProbe(viewtest.Coord1, fsm.ProbeWorkers, "refused")), []view.ProblemCode{"clients-fail"},
		},
		"that worker has no primary": {
			statusWith(startFrom(viewtest.NoPrimary), failProbe(viewtest.Coord1, fsm.ProbeWorkers, "refused")),
			[]view.ProblemCode{"no-primary"},
		},
		"another worker has no primary": {
			statusWith(startFrom(viewtest.NoPrimary), failProbe(viewtest.Coord1, fsm.ProbeWorkers, "refused"),
				editReport(viewtest.Coord1, func(r *fsm.Report) { r.Clients.Failure.Worker = 2 })),
			[]view.ProblemCode{"no-primary", "clients-fail"},
		},
		"that worker's own probe fails": {
			statusWith(failProbe(viewtest.Work2, fsm.ProbeLogin, "refused"),
				failProbe(viewtest.Coord1, fsm.ProbeWorkers, "refused")),
			[]view.ProblemCode{"clients-fail"},
		},
		"the coordinator has its own failure": {
			statusWith(startFrom(viewtest.NoPrimary), failProbe(viewtest.Coord1, fsm.ProbeLogin, "refused")),
			[]view.ProblemCode{"no-primary", "clients-fail"},
		},
	} {
		var got []view.ProblemCode
		for _, p := range view.NewCluster(tc.st).Problems {
			if p.FailsCheck() {
				got = append(got, p.Code)
			}
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}
