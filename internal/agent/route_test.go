package agent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm/decide"
)

// TestRelayFailed checks when a cascading standby avoids its upstream standby. Each character is one observation per
// second: s streams, - receives no WAL, w waits in replay, and p follows the primary. In the result, F means that the
// upstream counts as failed.
func TestRelayFailed(t *testing.T) {
	for name, tc := range map[string][2]string{
		"short breaks":          {"ss----ss----ss", ".............."},
		"refused immediately":   {"--s-s-p", ".....FF"},
		"replay waits":          {"wwwwwwww--", ".........."},
		"dead, and tried again": {"------pppppppppppppppp", ".....FFFFFFFFFFFFFFF.."},
	} {
		var w routeTracker
		for i, observed := range tc[0] {
			v := decide.View{PG: decide.Postgres{Reachable: true, Streaming: observed == 's'}}
			if observed != 'p' {
				v.Conf.Via = "b"
			}
			if observed == 'w' {
				v.PG.ReplayObstacle = "a delay"
			}
			if got := w.hasRelayFailed(v, time.Unix(int64(i), 0)); got != (tc[1][i] == 'F') {
				t.Errorf("%s: after observation %d, failed is %t", name, i, got)
			}
		}
	}
}

func TestStalledFor(t *testing.T) {
	var w routeTracker
	w.stalledFor(1, 2, time.Unix(0, 0))
	idle := w.stalledFor(1, 2, time.Unix(100, 0))
	behind := w.stalledFor(1, 1<<30, time.Unix(107, 0))
	moving := w.stalledFor(2, 1<<30, time.Unix(200, 0))
	require.Zero(t, idle)
	require.Equal(t, 7*time.Second, behind)
	require.Zero(t, moving)
}
