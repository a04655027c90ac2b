package metrics

import (
	"testing"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestProxySeries(t *testing.T) {
	m := New("c", "n1", "1.2.3")
	const primary = `{listener="primary",name="n1",scope="c"}`
	if got := seriesValue(t, m, "matriarch_proxy_active"+primary); got != "" {
		t.Errorf("a node without a proxy exports the value %q", got)
	}
	m.SetStatus(view.Status{Proxy: []proxy.ListenerStats{
		{
			Kind: "primary", Active: 3, Waiting: 2, Accepted: 17, Cancels: 4, RoleLost: 5, ToServer: 600,
			ToClient: 700, Refused: map[proxy.Reason]uint64{"no_server": 8},
		},
		{Kind: "standby", Active: 1},
	}})
	for series, want := range map[string]string{
		"active" + primary:                        "3",
		"waiting" + primary:                       "2",
		"accepted_total" + primary:                "17",
		"cancels_total" + primary:                 "4",
		"role_change_disconnects_total" + primary: "5",
		`bytes_total{direction="to_server",listener="primary",name="n1",scope="c"}`: "600",
		`bytes_total{direction="to_client",listener="primary",name="n1",scope="c"}`: "700",
		`refused_total{listener="primary",name="n1",reason="no_server",scope="c"}`:  "8",
		`active{listener="standby",name="n1",scope="c"}`:                            "1",
	} {
		if got := seriesValue(t, m, "matriarch_proxy_"+series); got != want {
			t.Errorf("matriarch_proxy_%s is %q, want %q", series, got, want)
		}
	}
}

func TestLossForecastSeries(t *testing.T) {
	m := New("c", "coord-1", "1.2.3")
	for silence, want := range map[time.Duration]string{0: "1", time.Minute: "0"} {
		st := viewtest.Healthy()
		st.SinceKeepalive[viewtest.Coord2] = silence
		m.SetStatus(st)
		for _, series := range []string{
			`matriarch_group_can_fail_over{group="1",name="coord-1",scope="c"}`,
			`matriarch_group_early_failover{group="1",name="coord-1",scope="c"}`,
			`matriarch_member_may_stop{group="1",member="work1-2",name="coord-1",scope="c"}`,
		} {
			if got := seriesValue(t, m, series); got != want {
				t.Errorf("with a voter that is silent for %s, %s is %q", silence, series, got)
			}
		}
	}
}
