package agent

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestShowsStall(t *testing.T) {
	observe := func(inserted, flushed, ofStandby fsm.LSN, waitingCommit string) Observation {
		senders := []decide.Sender{{Node: "b", Streaming: true, Flush: ofStandby}, {Node: "gone"}}
		return Observation{
			PG: decide.Postgres{Reachable: true, Senders: senders}, OldestWaitingCommit: waitingCommit,
			Inserted: inserted, Flushed: fsm.WALPosition{LSN: flushed},
		}
	}
	idle, busy := observe(10, 10, 10, ""), observe(30, 20, 15, "x")
	for name, tc := range map[string]struct {
		previous, now Observation
		want          bool
	}{
		"idle":                          {idle, idle, false},
		"first observation":             {Observation{}, idle, false},
		"clients begin to commit":       {idle, busy, false},
		"clients keep committing":       {busy, observe(60, 50, 40, "y"), false},
		"no answer":                     {idle, Observation{}, true},
		"WAL is not flushed":            {busy, observe(60, 20, 20, "y"), true},
		"a standby stands still":        {busy, observe(60, 50, 15, ""), true},
		"a standby shows no position":   {idle, observe(10, 10, 0, ""), true},
		"a commit waits for the replay": {busy, observe(30, 30, 30, "x"), true},
	} {
		require.Equal(t, tc.want, showsStall(tc.previous, tc.now), name)
	}
}
