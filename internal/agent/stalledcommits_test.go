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
		"both are 5 s behind a slow disk": {edit: func(o *Observation) {
			o.Flushed.LSN -= 2 * second
			o.PG.Senders[0].Flush -= 7 * second
			o.PG.Senders[1].Flush -= 7 * second
		}, isDiskSlow: true, want: fsm.CommitsHang.With(false)},
		"both advance too slowly": {edit: func(o *Observation) {
			o.PG.Senders[0].Flush /= 4
			o.PG.Senders[1].Flush /= 8
		}, want: fsm.CommitsHang.With(false)},
		"no commit waits for them": {edit: func(o *Observation) { o.PG.Senders, o.OldestWaitingCommit = nil, "" }},
		"the clients give up for a while": {edit: func(o *Observation) {
			o.PG.Senders = nil
			if o.Inserted > 20*second && o.Inserted < 28*second {
				o.OldestWaitingCommit = ""
			}
		}, want: fsm.CommitsHang.With(false)},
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
			tracker.update(o, fsm.NewSyncSet(1, "a", "b"), true, tc.isDiskSlow)
		}
		require.Equal(t, tc.want, tracker.condition(), name)
	}
}

func TestLongWaitsInARowAreAnOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		waits []int  // in seconds, one after another
		want  string // one character for each second: x if commits hang
	}{
		"one long wait":            {[]int{12, 1, 1, 1}, "..........xxxx."},
		"several long waits":       {[]int{6, 7, 8, 2, 1}, "...........xxxxxxxxxxxx."},
		"a short wait follows":     {[]int{9, 4, 1}, ".............."},
		"a short wait comes first": {[]int{4, 9, 1}, ".............."},
		"a moment between":         {[]int{8, 1, 8}, "..............xxx"},
		"a break between":          {[]int{8, 3, 8}, "..................."},
		"many short waits":         {[]int{4, 4, 4, 4}, "................"},
	} {
		var tracker commitTracker
		now, got := time.Unix(0, 0), ""
		for i, wait := range tc.waits {
			for range wait {
				senders := []decide.Sender{{Node: "a", Flush: fsm.LSN(i)}}
				tracker.update(Observation{
					At: now, Inserted: fsm.LSN(i + 1), Flushed: fsm.WALPosition{LSN: fsm.LSN(i + 1)},
					OldestWaitingCommit: "x", PG: decide.Postgres{Reachable: true, Senders: senders},
				}, fsm.NewSyncSet(1, "a"), true, false)
				got += map[bool]string{true: "x", false: "."}[tracker.condition().Is(fsm.CommitsHang)]
				now = now.Add(time.Second)
			}
		}
		require.Equal(t, tc.want, got, name)
	}
}
