package agent

import (
	"fmt"
	"testing"
	"time"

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

func TestCommitTracker(t *testing.T) {
	const second = 1 << 20 // the WAL of one second
	for name, tc := range map[string]struct {
		edit       func(o *Observation)
		isDiskSlow bool
		want       fsm.Condition
	}{
		"one standby keeps up": {edit: func(o *Observation) { o.PG.Senders[0].Flush = second }},
		"both are 5 s behind": {edit: func(o *Observation) {
			o.PG.Senders[0].Flush -= 5 * second
			o.PG.Senders[1].Flush -= 5 * second
		}},
		"both advance too slowly": {edit: func(o *Observation) {
			o.PG.Senders[0].Flush /= 4
			o.PG.Senders[1].Flush /= 8
		}, want: fsm.CommitsHang.With(false)},
		"no commit waits for them": {edit: func(o *Observation) { o.PG.Senders, o.OldestWaitingCommit = nil, "" }},
		"both have just disconnected": {edit: func(o *Observation) {
			if o.Inserted > 28*second {
				o.PG.Senders = nil
			}
		}},
		"the disk is slow": {
			edit: func(o *Observation) { o.Flushed.LSN /= 4 }, isDiskSlow: true, want: fsm.CommitsHang.With(true),
		},
		"a transaction is open": {edit: func(o *Observation) { o.Flushed.LSN = second }},
	} {
		var tracker commitTracker
		for i := 10; i <= 30; i++ {
			end := fsm.LSN(i * second)
			o := Observation{
				At: time.Unix(int64(i), 0), Inserted: end, Flushed: fsm.WALPosition{LSN: end},
				OldestWaitingCommit: fmt.Sprint(i), // Impatient clients give up every second.
				PG: decide.Postgres{
					Reachable: true, Senders: []decide.Sender{{Node: "a", Flush: end}, {Node: "b", Flush: end}},
				},
			}
			tc.edit(&o)
			tracker.update(o, fsm.NewSyncSet(1, "a", "b"), true)
		}
		require.Equal(t, tc.want, tracker.condition(tc.isDiskSlow), name)
	}
}
