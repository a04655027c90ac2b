package metrics

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
)

func TestProblemSeries(t *testing.T) {
	m := New("c", "n1", "1")
	st := viewtest.Degraded()
	viewtest.ChangeNode(&st, viewtest.Coord2, func(n *fsm.Node) {
		n.Report.Conditions.Add(fsm.LogDiskFull.With(), fsm.PIDFileChanged.With())
	})
	m.SetStatus(st)
	for series, want := range map[string]string{
		`{code="degraded",grade="risk",group="1",member=""`:                         "1",
		`_since_timestamp_seconds{code="degraded",grade="risk",group="1",member=""`: "1.77236639e+09",
		`{code="bad-setting",grade="note",group="0",member="coord-2"`:               "1",
		`{code="no-primary",grade="down",group="",member=""`:                        "0",
	} {
		if got := seriesValue(t, m, "matriarch_problem"+series+`,name="n1",scope="c"}`); got != want {
			t.Errorf("%s: %q, want %q", series, got, want)
		}
	}
	m.SetStatus(viewtest.NoLeader())
	got := scrape(t, m)
	if strings.Count(got, "matriarch_problem{") != 1 || !strings.Contains(got, `matriarch_problem{code="no-leader"`) {
		t.Errorf("without a leader:\n%s", got)
	}
}
