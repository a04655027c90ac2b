package view_test

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestProblemsWithoutCitusDoNotMentionGroups(t *testing.T) {
	for _, c := range problemCases {
		if c.code == "retired" { // Only a Citus worker can be retired.
			continue
		}
		cluster := view.NewCluster(viewtest.WithoutCitus(c.st))
		s := cluster.Summary
		texts := []string{s.Headline, s.Reaction, s.Next, s.LastChange}
		for _, p := range cluster.Problems {
			texts = append(texts, p.Text, p.Reaction, p.Next)
		}
		if found := viewtest.GroupWords.FindAllString(strings.Join(texts, "\n"), -1); found != nil {
			t.Errorf("%s: %q", c.code, found)
		}
	}
}

func TestGroupWithoutDataIsAdvisedToRestore(t *testing.T) {
	noData := func(r *fsm.Report) { *r = fsm.Report{State: fsm.StateStopped, RuleClass: decide.ClassNoData} }
	noWAL := func(r *fsm.Report) {
		*r = fsm.Report{State: fsm.StateStopped, Conditions: fsm.Conditions{fsm.StartFails.With()}}
	}
	responding := func(st *view.Status) {
		st.SinceKeepalive[viewtest.Work1], st.SinceKeepalive[viewtest.Work2] = time.Second, time.Second
	}
	st := statusWith(startFrom(viewtest.NoPrimary), responding, editPrimary(noData), editStandby(noWAL))
	for _, code := range []string{"no-primary", "not-streaming"} {
		if p := problemOf(st, code); p.Step.Command != "matriarch restore --help" {
			t.Errorf("%s: %+v", code, p)
		}
	}
	if p := problemOf(st, "no-primary"); strings.Contains(p.Step.String(), "--accept-data-loss") {
		t.Errorf("a member that fails to start may have data: %+v", p)
	}
	silenceNode(viewtest.Work2)(&st)
	if p := problemOf(st, "no-primary"); strings.Contains(p.Next, "restore") {
		t.Errorf("a restore is advised although a silent member may have the data: %+v", p)
	}
}

func TestDamagedStandbyIsAdvisedToReinit(t *testing.T) {
	damaged := editStandby(func(r *fsm.Report) {
		*r = fsm.Report{State: fsm.StateStopped, RuleClass: decide.ClassDamagedData}
	})
	if p := problemOf(statusWith(damaged), "not-streaming"); !strings.HasPrefix(p.Step.Command, "matriarch reinit w") {
		t.Errorf("with a primary: %+v", p)
	}
	for _, p := range view.NewCluster(statusWith(startFrom(viewtest.NoPrimary), damaged)).Problems {
		if strings.Contains(p.Step.Command, "reinit") {
			t.Errorf("without a primary: %+v", p)
		}
	}
}

func TestLostWorkerGroupNamesTheWayOut(t *testing.T) {
	const command = "matriarch citus remove-group 1 --accept-data-loss"
	st := viewtest.NoPrimary()
	st.At = st.At.Add(time.Hour)
	if p := problemOf(st, "no-primary"); p.Step.Command != command {
		t.Errorf("after an hour: %+v", p)
	}
	st = statusWith(startFrom(viewtest.NoPrimary), editGroup1(func(g *fsm.Group) { g.Lost = true }))
	if p := problemOf(st, "no-primary"); p.Step.Command != command {
		t.Errorf("after an interrupted removal: %+v", p)
	}
}

func TestReasonsForNotStreaming(t *testing.T) {
	for want, change := range map[string]func(*fsm.Report){
		"former primary work1-1 has not rejoined": func(r *fsm.Report) {
			r.State, r.Role = fsm.StateRunning, fsm.RolePrimary
		},
		"work1-1 is not ready for clients": func(r *fsm.Report) { r.Open = false },
		"WAL replay is paused": func(r *fsm.Report) {
			r.State, r.Conditions = fsm.StateRunning, fsm.Conditions{fsm.ReplayPaused.With()}
		},
	} {
		if got := problemOf(statusWith(editStandby(change)), "not-streaming").Text; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestStandbyIsNeitherReadyNorSynchronous(t *testing.T) {
	st := statusWith(editStandby(func(r *fsm.Report) { r.Open = false }),
		editGroup1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} }))
	for code, want := range map[string]string{
		"not-streaming":   "work1-1 is not ready for clients",
		"not-synchronous": "work1-1 is streaming but is not synchronous",
	} {
		if got := problemOf(st, code).Text; !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", code, got, want)
		}
	}
}

func TestNoFailoverForecastDuringAFailover(t *testing.T) {
	st := statusWith(editGroup1(func(g *fsm.Group) {
		g.Sync.Confirmed, g.Sync.Sets = fsm.Epoch{}, []fsm.SyncSet{fsm.NewSyncSet(1, viewtest.Work2)}
	}))
	if p := problemOf(st, "slow-failover"); p.Text != "" {
		t.Errorf("got %q", p.Text)
	}
}

func TestCleanShutdownIsNotAnUnplannedFailover(t *testing.T) {
	for _, c := range []struct {
		reason fsm.Reason
		cause  fsm.Cause
		want   fsm.OperationKind
	}{
		{fsm.ReasonNodeStopping.With(), fsm.CauseHasAllWAL, view.CleanShutdown},
		{fsm.ReasonRemark.With(fsm.ReasonShutDown.With("immediate")), fsm.CauseHasAllWAL, view.CleanShutdown},
		{fsm.ReasonStoppedCleanly.With(), fsm.CauseHasAllWAL, view.CleanShutdown},
		{fsm.ReasonShutDown.With("immediate"), fsm.CauseFirstCommit, view.Unplanned},
		{fsm.ReasonLeaseEnds.With(fsm.Epoch{Inc: 1, N: 2}, time.Second), fsm.CauseHasAllWAL, view.Unplanned},
	} {
		st := viewtest.Healthy()
		released := fsm.Event{Kind: fsm.EventReleased, Node: viewtest.Work1, Reason: c.reason}
		viewtest.AppendEvent(&st, 1, time.Minute, released)
		viewtest.AppendEvent(&st, 1, time.Second, fsm.Event{
			Kind: fsm.EventOpened, Node: viewtest.Work2, Cause: c.cause,
		})
		changes := view.ChangesOf(st.State, 1)
		isListed := problemOf(st, "primary-changed").Text != ""
		if got := changes[len(changes)-1].Kind; got != c.want || isListed != (c.want == view.Unplanned) {
			t.Errorf("%v, %s: kind %s, listed as a problem: %t", c.reason, c.cause, got, isListed)
		}
	}
}
