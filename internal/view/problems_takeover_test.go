package view_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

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

func TestAdoptionIsAnOutageOnlyIfThePrimaryFails(t *testing.T) {
	firstLease := editGroup1(func(g *fsm.Group) {
		g.Epoch.N, g.LastHolder, g.Sync.Sets = 1, viewtest.Work2, []fsm.SyncSet{{}}
		g.InheritedSync = &fsm.InheritedSync{K: 1, Names: map[fsm.NodeID]string{viewtest.Work1: "a"}}
	})
	noProbe := editPrimary(func(r *fsm.Report) { r.Clients = fsm.ClientProbe{} })
	noLease := editGroup1(func(g *fsm.Group) { g.Epoch, g.Lease = fsm.Epoch{}, fsm.Lease{} })
	opening := editGroup1(func(g *fsm.Group) { g.Lease = fsm.Lease{Holder: viewtest.Work2} })
	standBy := func(r *fsm.Report) { *r = fsm.Report{State: fsm.StateStandingBy} }
	for name, c := range map[string]struct {
		edits  []edit
		isDown bool
	}{
		"standing by":  {[]edit{noLease, editPrimary(standBy)}, false},
		"no lease yet": {[]edit{noLease}, false},
		"opening":      {[]edit{opening}, false},
		"no probe yet": {nil, false},
		"silent":       {[]edit{noLease, editPrimary(standBy), silenceNode(viewtest.Work2)}, true},
		"stopped":      {[]edit{opening, editPrimary(func(r *fsm.Report) { r.State = fsm.StateStopped })}, true},
		"lease ended":  {[]edit{editGroup1(func(g *fsm.Group) { g.Lease = fsm.Lease{} })}, true},
		"second lease": {[]edit{opening, editGroup1(func(g *fsm.Group) { g.Epoch.N = 2 })}, true},
	} {
		edits := append([]edit{enterStage(fsm.TakeoverAdopting), firstLease, noProbe, editStandby(standBy)}, c.edits...)
		got := view.NewCluster(statusWith(edits...))
		require.Equal(t, c.isDown, got.Summary.Grade == view.Down, "%s: %s", name, got.Summary.Headline)
		require.NotEqual(t, c.isDown, got.Groups[1].IsUnmanaged, "%s: %s", name, got.Summary.Headline)
		require.False(t, !c.isDown && len(got.HealthProblems) != 1, "%s: %s: %+v", name, got.Summary.Headline,
			got.HealthProblems)
	}
}
