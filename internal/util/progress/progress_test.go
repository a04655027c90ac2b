package progress

import (
	"testing"
	"time"
)

func TestMeter(t *testing.T) {
	type at struct{ second, done, total int64 } // in MB
	for want, samples := range map[string][]at{
		"copy":                     {{0, 0, 0}, {5, 0, 0}},
		"copy, 50.0 MB, 10.0 MB/s": {{0, 0, 0}, {5, 50, 0}},
		// The task has restarted.
		"copy [#.........] 10 %, 10.0 of 100.0 MB": {{0, 0, 100}, {5, 50, 100}, {6, 10, 100}},
		// The task has stalled.
		"copy [##........] 20 %, 20.0 of 100.0 MB":                      {{0, 0, 100}, {5, 20, 100}, {70, 20, 100}},
		"copy [#####.....] 50 %, 50.0 of 100.0 MB, 10.0 MB/s, 5 s left": {{0, 0, 100}, {5, 50, 100}},
		// The total grows.
		"copy [####......] 40 %, 50.0 of 125.0 MB, 10.0 MB/s, 15 s left": {{0, 0, 100}, {5, 50, 125}},
		// The total grows faster than the completed work.
		"copy [##........] 25 %, 50.0 of 200.0 MB, 10.0 MB/s":               {{0, 0, 100}, {5, 50, 200}},
		"copy [##########] 100 %, 100.0 of 100.0 MB, 22.0 MB/s":             {{0, 0, 100}, {5, 110, 100}},
		"copy [..........] 0 %, 500.0 MB of 2.0 TB, 100.0 MB/s, 5.8 h left": {{0, 0, 2 << 20}, {5, 500, 2 << 20}},
	} {
		var m Meter
		var got Stats
		for _, s := range samples {
			got = m.Measure(time.Unix(s.second, 0), Stats{Activity: "copy", Done: s.done << 20, Total: s.total << 20})
		}
		if got.String() != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
