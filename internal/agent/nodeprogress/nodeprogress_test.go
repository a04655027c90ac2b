package nodeprogress

import (
	"testing"
	"time"

	"matriarch/fsm"
)

func TestReportTracker(t *testing.T) {
	standby := func(mb fsm.LSN) fsm.Report { return fsm.Report{Role: "standby", State: "streaming", Replay: mb << 20} }
	var p ReportTracker
	for i, c := range []struct {
		r    fsm.Report
		want string
	}{
		{fsm.Report{State: "rewinding", ToCopy: 40 << 20}, "rewinding [..........] 0 %, 0 B of 40.0 MB"},
		{
			fsm.Report{State: "rewinding", Copied: 10 << 20, ToCopy: 40 << 20},
			"rewinding [##........] 25 %, 10.0 of 40.0 MB, 1.0 MB/s, 30 s left",
		},
		{
			fsm.Report{State: fsm.StateCloning, Copied: 20 << 20, ToCopy: 40 << 20},
			"cloning [#####.....] 50 %, 20.0 of 40.0 MB",
		},
		{fsm.Report{State: "starting"}, ""},
		{standby(100), "replaying WAL [..........] 0 %, 0 B of 100.0 MB"},
		{standby(150), "replaying WAL [#####.....] 50 %, 50.0 of 100.0 MB, 5.0 MB/s, 10 s left"},
		{standby(201), ""}, // the primary's report is older
		{standby(190), ""}, // ordinary lag
		{fsm.Report{Role: "standby", Replay: 1 << 20, Delay: "1h"}, ""},
	} {
		got := p.AddToReport(time.Unix(int64(10*i), 0), c.r, 200<<20, 0, 0)
		if OfReport(got).String() != c.want || !got.EqualIgnoringProgress(c.r) {
			t.Errorf("step %d: %q, want %q", i, OfReport(got), c.want)
		}
	}
}

func TestProgressBeforeServerAcceptsConnections(t *testing.T) {
	clone, starting := fsm.Report{State: fsm.StateCloning, Copied: 1, ToCopy: 1}, fsm.Report{State: "starting"}
	var p ReportTracker
	for i, c := range []struct {
		r                fsm.Report
		primary, at, end fsm.LSN // in MB
		want             string
	}{
		{clone, 200, 100, 0, "replaying WAL [..........] 0 %, 0 B of 100.0 MB"},
		{clone, 200, 150, 0, "replaying WAL [#####.....] 50 %, 50.0 of 100.0 MB, 5.0 MB/s, 10 s left"},
		{starting, 0, 0, 0, ""},
		{starting, 0, 200, 240, "replaying WAL [..........] 0 %, 0 B of 40.0 MB"}, // after a crash, with no primary
		{starting, 0, 210, 240, "replaying WAL [##........] 25 %, 10.0 of 40.0 MB, 1.0 MB/s, 30 s left"},
		{starting, 0, 190, 240, "replaying WAL [..........] 0 %, 0 B of 50.0 MB"},
	} {
		got := p.AddToReport(time.Unix(int64(10*i), 0), c.r, c.primary<<20, c.at<<20, c.end<<20)
		if OfReport(got).String() != c.want || got.Replay != 0 {
			t.Errorf("step %d: %q at %s, want %q", i, OfReport(got), got.Replay, c.want)
		}
	}
}
