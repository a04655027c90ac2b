package main

import (
	"testing"
	"time"

	"matriarch/internal/cli/demo/workload"
)

func TestIsBlockedAlone(t *testing.T) {
	began := time.Unix(1000, 0)
	for name, tt := range map[string]struct {
		gap, oracleOutage time.Duration
		kind              string // The fault lasts 25 s.
		want              bool
	}{
		"short gap":                   {blockedLimit, 0, "power cut", false},
		"blocked alone":               {30 * time.Second, 5 * time.Second, "power cut", true},
		"nobody could commit":         {30 * time.Second, 25 * time.Second, "power cut", false},
		"blocked by frozen processes": {30 * time.Second, 0, "freeze host", false},
		"blocked long after the thaw": {50 * time.Second, 0, "stop host", true},
	} {
		var seen []observation
		for d := time.Duration(0); d < time.Minute; d += clientWriteEvery {
			o := observation{at: began.Add(d), source: theClient, result: passed}
			if d < tt.oracleOutage {
				o.result = failed
			}
			seen = append(seen, o, observation{at: o.at, source: h1, result: failed})
		}
		faults := []injectedFault{{fault{kind: tt.kind, lasts: 25 * time.Second}, began, h1}}
		if got := isBlockedAlone(workload.Gap{From: began, Took: tt.gap}, seen, faults); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}
