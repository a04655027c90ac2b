package agent

import (
	"testing"
	"time"

	"matriarch/fsm/decide"
)

// Each character is one observation per second: s streams, - receives no WAL, w waits in replay, p follows the primary.
// In the result, F means that the relay counts as failed.
func TestRelayFailed(t *testing.T) {
	for name, tc := range map[string][2]string{
		"short breaks":          {"ss----ss----ss", ".............."},
		"refused at once":       {"--s-s-p", ".....FF"},
		"replay waits":          {"wwwwwwww--", ".........."},
		"dead, and tried again": {"------pppppppppppppppp", ".....FFFFFFFFFFFFFFF.."},
	} {
		var w routeTracker
		for i, look := range tc[0] {
			v := decide.View{PG: decide.Postgres{Reachable: true, Streaming: look == 's'}}
			if look != 'p' {
				v.Conf.Via = "b"
			}
			if look == 'w' {
				v.PG.ReplayObstacle = "a delay"
			}
			if got := w.hasRelayFailed(v, time.Unix(int64(i), 0)); got != (tc[1][i] == 'F') {
				t.Errorf("%s: look %d says %t", name, i, got)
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
	if idle != 0 || behind != 7*time.Second || moving != 0 {
		t.Errorf("idle %s, behind %s, moving %s", idle, behind, moving)
	}
}
