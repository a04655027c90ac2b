package agent

import (
	"testing"
	"time"

	"matriarch/fsm"
)

func TestGauge(t *testing.T) {
	standby := func(mb fsm.LSN) fsm.Report { return fsm.Report{Role: "standby", State: "streaming", Replay: mb << 20} }
	var p gauge
	for i, c := range []struct {
		r    fsm.Report
		want string
	}{
		{fsm.Report{State: "rewinding", ToCopy: 40 << 20}, "rewinding [..........] 0 %, 0 B of 40.0 MB"},
		{fsm.Report{State: "rewinding", Copied: 10 << 20, ToCopy: 40 << 20}, "rewinding [##........] 25 %, 10.0 of 40.0 MB, 1.0 MB/s, 30 s left"},
		{fsm.Report{State: cloning, Copied: 20 << 20, ToCopy: 40 << 20}, "cloning [#####.....] 50 %, 20.0 of 40.0 MB"},
		{fsm.Report{State: "starting"}, ""},
		{standby(100), "replaying WAL [..........] 0 %, 0 B of 100.0 MB"},
		{standby(150), "replaying WAL [#####.....] 50 %, 50.0 of 100.0 MB, 5.0 MB/s, 10 s left"},
		{standby(201), ""}, // the primary's report is older
		{standby(190), ""}, // ordinary lag
		{fsm.Report{Role: "standby", Replay: 1 << 20, Delay: "1h"}, ""},
	} {
		got := p.measure(time.Unix(int64(10*i), 0), c.r, 200<<20)
		if Progress(got).String() != c.want || !got.SameButLSN(c.r) {
			t.Errorf("step %d: %q, want %q", i, Progress(got), c.want)
		}
	}
}
