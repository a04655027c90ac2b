package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
)

func TestAnswersInAnOutage(t *testing.T) {
	const start = "on each voter that is down (check coord-1, work1-2): systemctl start matriarch"
	silent := viewtest.Paused()
	silent.Heard[viewtest.Work2] = 4 * time.Second
	for _, c := range []struct {
		st               view.Status
		args, first, has string
	}{
		{viewtest.NoLeader(), "status", "X No majority: writes", start},
		{viewtest.NoLeader(), "explain --group 0", "X No majority", start},
		{viewtest.NoLeader(), "history", "X No majority", "This history lacks"},
		{viewtest.Status(viewtest.Coord2), "history", "Last change", ""},
		{viewtest.NoPrimary(), "history", "Last change", "its lease expired"},
		{silent, "status", "X Group 1 may take no writes", "WRITES IN DOUBT"},
		{silent, "dsn --node work1-1", "", "host='10.0.0.4' port='5432' target_session_attrs='any'"},
	} {
		f := newFake()
		f.st = c.st
		if got := invoke(t, f, "", strings.Fields(c.args)...); !strings.HasPrefix(got.out, c.first) || !strings.Contains(got.out, c.has) {
			t.Errorf("%s: %+v", c.args, got)
		}
	}
}

func TestWatchEndsNoTroubleWithoutALeader(t *testing.T) {
	const over = "over: work1-1 is silent"
	before := factsOf(view.NewCluster(viewtest.Degraded()))
	blind := factsAfter(before, view.NewCluster(viewtest.NoLeader()))
	if got := news(before, blind); slices.Contains(got, over) {
		t.Errorf("without a leader: %q", got)
	}
	if got := news(blind, factsAfter(blind, view.NewCluster(viewtest.Healthy()))); !slices.Contains(got, over) {
		t.Errorf("afterwards: %q", got)
	}
}
