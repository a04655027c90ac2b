package view_test

import (
	"slices"
	"strings"
	"testing"

	"matriarch/citus/plan"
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
		"a slow disk does not excuse a commit that hangs": {
			statusWith(failProbe(viewtest.Work2, fsm.ProbeWrite, ""),
				editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.DiskSlow.With()) })),
			[]view.ProblemCode{"clients-fail"},
		},
		"commits hang, although the last probe has succeeded": {
			statusWith(editPrimary(func(r *fsm.Report) {
				r.Conditions.Add(fsm.StandbySlow.With("work1-1"), fsm.CommitsHang.With(false))
			})),
			[]view.ProblemCode{"commits-hang"},
		},
		"the Raft log does not have the outage yet": {
			statusWith(func(st *view.Status) {
				r := st.State.Nodes[viewtest.Work2].Report
				r.Conditions = fsm.Conditions{fsm.CommitsHang.With(true)}
				st.Clients = map[fsm.NodeID]view.ClientHealth{viewtest.Work2: view.NewClientHealth(r)}
			}),
			[]view.ProblemCode{"commits-hang"},
		},
		"the Raft log does not have the end of the outage yet": {
			statusWith(func(st *view.Status) {
				healthy := view.NewClientHealth(st.State.Nodes[viewtest.Work2].Report)
				st.Clients = map[fsm.NodeID]view.ClientHealth{viewtest.Work2: healthy}
			}, editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.CommitsHang.With(true)) })),
			nil,
		},
		"a slow disk explains no error": {
			statusWith(failProbe(viewtest.Work2, fsm.ProbeWrite, "refused"),
				editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.DiskSlow.With()) })),
			[]view.ProblemCode{"clients-fail"},
		},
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

func TestCitusProblemsThatClientsFeelFailTheCheck(t *testing.T) {
	for code, isFelt := range map[plan.FindingCode]bool{
		plan.OwnerWithoutPassword.Code(): true, plan.ExtensionDropped.Code(): true, plan.DatabaseDropped.Code(): true,
		plan.MetadataLost.Code(): true, plan.OwnerCannotLogIn.Code(): false, plan.ForeignClone.Code(): false,
		plan.StalePassword.Code(): true,
	} {
		c := view.NewCluster(statusWith(func(st *view.Status) {
			st.Metadata.Synced = false
			st.Metadata.Problems = []plan.Finding{{Code: code}}
		}))
		if slices.ContainsFunc(c.Problems, view.Problem.FailsCheck) != isFelt ||
			strings.HasPrefix(c.Summary.Headline, c.HealthyHeadline()) == isFelt {
			t.Errorf("%s: headline %q, problems %+v", code, c.Summary.Headline, c.Problems)
		}
	}
}

func TestFailingClientsContradictMetadataInSync(t *testing.T) {
	if view.NewCluster(viewtest.Healthy()).ContradictsMetadata() {
		t.Error("a healthy cluster hides the verdict on its metadata")
	}
	if !view.NewCluster(statusWith(failProbe(viewtest.Coord1, fsm.ProbeWorkers, "refused"))).ContradictsMetadata() {
		t.Error("the metadata is called in sync although the coordinator cannot query a worker")
	}
}
