package agent

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestStandbyIsNotMissingForALongPauseBetweenObservations checks that the pause between two observations of an idle
// primary does not count in full as the absence of a standby.
func TestStandbyIsNotMissingForALongPauseBetweenObservations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker senderTracker
		observe := func(isStreaming bool) time.Duration {
			time.Sleep(idleInterval)
			v := decide.View{State: fsm.NewState(), Sentinel: decide.Sentinel{Primary: true}}
			v.PG.Senders = []decide.Sender{{Node: "b", Streaming: isStreaming}}
			return tracker.update(v, fsm.Group{}, Observation{})[0].MissingFor
		}
		got := []time.Duration{observe(true), observe(false), observe(false)}
		if want := []time.Duration{0, busyInterval, busyInterval + idleInterval}; !slices.Equal(got, want) {
			t.Errorf("the standby is missing for %v, want %v", got, want)
		}
	})
}

// TestSenderDelays observes a primary once a second. Unless a case changes that, all positions at second n are n.
func TestSenderDelays(t *testing.T) {
	const last = 10
	type round struct {
		decide.Sender
		n, primary fsm.LSN
		commit     fsm.LSN // identifies the waiting commit, if it is not 0
	}
	stopReplay := func(r *round) { r.Replay = min(r.n, 4) }
	waitUntil := func(r *round, end fsm.LSN) {
		if 5 <= r.n && r.n <= end {
			r.commit = 5
		}
	}
	for name, tc := range map[string]struct {
		change                   func(*round)
		missing, behind, stalled int // in seconds
	}{
		"keeps up":                {func(*round) {}, 0, 0, 0},
		"has WAL in flight":       {func(r *round) { r.Flush-- }, 0, 0, 0},
		"hangs":                   {func(r *round) { r.Flush = min(r.n, 4) }, 0, 5, 5},
		"is slow":                 {func(r *round) { r.Flush = r.n / 2 }, 0, 4, 0},
		"is slow, and then hangs": {func(r *round) { r.Flush = min(r.n, 8) / 2 }, 0, 5, 2},
		"is slow, and reconnects": {func(r *round) { r.Flush, r.Streaming = r.n/4, r.n < last }, 2, 0, 0},
		"hangs while catching up": {
			func(r *round) { r.Flush, r.Streaming, r.CatchingUp = min(r.n, 4), false, true }, 9, 0, 5,
		},
		"loses power":           {func(r *round) { r.Flush, r.Streaming = min(r.n, 6), r.n < last }, 3, 0, 0},
		"has a new walsender":   {func(r *round) { r.Flush %= last }, 0, 0, 0},
		"the primary hangs":     {func(r *round) { r.Flush, r.primary = min(r.n, 2), min(r.n, 3) }, 0, 0, 0},
		"replay is not awaited": {func(r *round) { stopReplay(r); r.commit = r.n }, 0, 0, 0},
		"replay is awaited":     {func(r *round) { stopReplay(r); waitUntil(r, last) }, 0, 5, 5},
		"replay was awaited":    {func(r *round) { stopReplay(r); waitUntil(r, 7) }, 0, 5, 5},
		"only the flush was awaited": {func(r *round) {
			stopReplay(r)
			waitUntil(r, 8)
			if r.n < 8 {
				r.Flush = r.Replay
			}
		}, 0, 0, 0},
		"replay was awaited long ago": {func(r *round) {
			stopReplay(r)
			waitUntil(r, 6)
			if r.n == 8 {
				time.Sleep(replayCountsFor)
			}
		}, 0, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var tracker senderTracker
			var got decide.Sender
			v := decide.View{State: fsm.NewState(), Sentinel: decide.Sentinel{Primary: true}}
			v.State.Cluster.Settings = fsm.DefaultSettings()
			g := fsm.Group{Sync: fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b")}}}
			for n := fsm.LSN(1); n <= last; n++ {
				time.Sleep(time.Second)
				r := round{Node: "b", Streaming: true, Flush: n, Replay: n, n: n, primary: n}
				tc.change(&r)
				v.PG.Senders = []decide.Sender{r.Sender}
				o := Observation{Flushed: fsm.WALPosition{LSN: r.primary}}
				if r.commit != 0 {
					o.OldestWaitingCommit = r.commit.String()
				}
				got = tracker.update(v, g, o)[0]
			}
			if int(got.MissingFor.Seconds()) != tc.missing || int(got.BehindFor.Seconds()) != tc.behind ||
				int(got.StalledFor.Seconds()) != tc.stalled {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}

func TestSlowStandbyIsTheOneThatCommitsWaitFor(t *testing.T) {
	fast := decide.Sender{Node: "a", Streaming: true}
	slow := decide.Sender{Node: "b", Streaming: true, BehindFor: 3 * time.Second}
	slower := decide.Sender{Node: "c", Streaming: true, BehindFor: time.Minute}
	hung := decide.Sender{Node: "c", Streaming: true, BehindFor: 4 * time.Second, StalledFor: 4 * time.Second}
	for name, tc := range map[string]struct {
		required int
		senders  []decide.Sender
		want     fsm.NodeID
	}{
		"a fast standby acknowledges": {1, []decide.Sender{slow, fast}, ""},
		"two are required":            {2, []decide.Sender{slower, slow, fast}, "b"},
		"all are slow":                {1, []decide.Sender{slower, slow}, "b"},
		"a hung standby is not slow":  {1, []decide.Sender{hung}, ""},
	} {
		var tracker senderTracker
		set, now := fsm.NewSyncSet(tc.required, "a", "b", "c"), time.Now()
		tracker.trackSlowStandby(tc.senders, set, now)
		tracker.waitingCommit, tracker.waitSeenAt = "7", now
		tracker.trackSlowStandby(tc.senders, set, now)
		if tracker.slowStandby != "" {
			t.Errorf("%s: %q is slow, although no commit has waited long", name, tracker.slowStandby)
		}
		tracker.trackSlowStandby(tc.senders, set, now.Add(slowCommit))
		if tracker.slowStandby != tc.want {
			t.Errorf("%s: got %q, want %q", name, tracker.slowStandby, tc.want)
		}
		tracker.trackSlowStandby(nil, set, now.Add(2*decide.SlownessLifetime))
		if tracker.slowStandby != "" {
			t.Errorf("%s: the standby stays slow", name)
		}
	}
}

func TestStandbyThatEndsAnOutageIsNotSlow(t *testing.T) {
	set, began := fsm.NewSyncSet(1, "a"), time.Now()
	tracker := senderTracker{waitingCommit: "7", waitSeenAt: began}
	tracker.trackSlowStandby([]decide.Sender{{Node: "a", Streaming: true}}, set, began)
	tracker.trackSlowStandby([]decide.Sender{{Node: "a"}}, set, began.Add(time.Second))
	returned := []decide.Sender{{Node: "a", Streaming: true, BehindFor: 14 * time.Second}}
	tracker.trackSlowStandby(returned, set, began.Add(14*time.Second))
	if tracker.slowStandby != "" {
		t.Error("the standby is slow as soon as it streams")
	}
	tracker.trackSlowStandby(returned, set, began.Add(14*time.Second+slowCommit))
	if tracker.slowStandby != "a" {
		t.Error("the standby is not slow, although the commit still waits for it")
	}
}

func TestStandbysGetMoreTimeAfterSlowPromotion(t *testing.T) {
	began := time.Now()
	for promotion, want := range map[time.Duration]time.Duration{
		time.Second: 0, 11 * time.Second: 20 * time.Second, 101 * time.Second: 130 * time.Second,
	} {
		if got := expectStandbysAt(began, began.Add(promotion)).Sub(began); got != want {
			t.Errorf("after a promotion of %s, standbys are missing from %s on, want %s", promotion, got, want)
		}
	}
}
