package agent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm/decide"
)

// TestRelayFailed checks when a cascading standby avoids its upstream standby. It makes one observation a second.
func TestRelayFailed(t *testing.T) {
	var streams, receivesNothing, waitsInReplay, followsPrimary decide.View
	followsPrimary.PG.Reachable = true
	receivesNothing = followsPrimary
	receivesNothing.Conf.Via = "b"
	streams, waitsInReplay = receivesNothing, receivesNothing
	streams.PG.Streaming, waitsInReplay.PG.ReplayObstacle = true, "a delay"

	type period struct {
		view      decide.View
		seconds   int
		hasFailed bool
	}
	for name, periods := range map[string][]period{
		"short breaks": {
			{streams, 2, false},
			{receivesNothing, 4, false},
			{streams, 2, false},
			{receivesNothing, 4, false},
			{streams, 2, false},
		},
		"refused immediately": {
			{receivesNothing, 2, false},
			{streams, 1, false},
			{receivesNothing, 1, false},
			{streams, 1, false},
			{receivesNothing, 1, true},
			{followsPrimary, 1, true},
		},
		"replay waits": {{waitsInReplay, 8, false}, {receivesNothing, 2, false}},
		"dead, and tried again": {
			{receivesNothing, 5, false},
			{receivesNothing, 1, true},
			{followsPrimary, 14, true},
			{followsPrimary, 2, false},
		},
	} {
		var w routeTracker
		var second int64
		for _, p := range periods {
			for range p.seconds {
				hasFailed := w.hasRelayFailed(p.view, time.Unix(second, 0))
				require.Equal(t, p.hasFailed, hasFailed, "%s, at second %d", name, second)
				second++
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
