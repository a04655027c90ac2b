package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPrimaryWatch(t *testing.T) {
	var (
		stopped     = primarySample{}
		first       = primarySample{term: "1", requiresStandby: true, hasStandby: true}
		firstWaits  = primarySample{term: "1", requiresStandby: true}
		firstAlone  = primarySample{term: "1"}
		second      = primarySample{term: "2", requiresStandby: true, hasStandby: true}
		secondWaits = primarySample{term: "2", requiresStandby: true}
		secondAlone = primarySample{term: "2"}
	)
	for _, c := range []struct {
		name             string
		samples          []primarySample
		changes, seconds int
	}{
		{"steady", []primarySample{first, first}, 0, 0},
		{"no samples", nil, 1, 0},
		{"lost session", []primarySample{first, stopped, first}, 0, 0},
		{"stop", []primarySample{first, stopped}, 1, 0},
		{"lost standbys", []primarySample{first, firstWaits, firstAlone, first}, 0, 2},
		{"promotion that holds commits", []primarySample{first, stopped, secondWaits, second}, 1, 0},
		{"promotion that commits alone", []primarySample{first, stopped, secondAlone, second}, 1, 1},
	} {
		w := newPrimaryWatch()
		for _, s := range c.samples {
			w.record(h1, s, time.Second)
		}
		changes, withoutStandby := w.summarize()
		require.Equal(t, c.changes, changes, c.name)
		require.Equal(t, time.Duration(c.seconds)*time.Second, withoutStandby, c.name)
	}
}
