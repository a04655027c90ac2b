package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestScheduledRestorePoints(t *testing.T) {
	minute := func(m int) time.Time { return testTime.Truncate(time.Minute).Add(time.Duration(m) * time.Minute) }
	at := func(minutes ...int) (out []Command) {
		for _, m := range minutes {
			out = append(out, RestorePointCreated{At: minute(m), Epochs: map[GroupID]Epoch{0: ep(1)}})
		}
		return out
	}
	s, _ := applyAll(t, NewState(), seq(opened, at(1, 2, 3, 7, 8)...)...)
	wantRuns := []RestorePointRun{{minute(1), minute(3), time.Minute}, {minute(7), minute(8), time.Minute}}
	if diff := cmp.Diff(wantRuns, s.ScheduledPoints); diff != "" {
		t.Error(diff)
	}
	for offset, want := range map[time.Duration]int{
		0: -1, time.Minute: 1, 150 * time.Second: 2, 5 * time.Minute: 3,
		7 * time.Minute: 7, time.Hour: 8,
	} {
		got, ok := s.PointBefore(minute(0).Add(offset))
		if ok != (want >= 0) || ok && !got.At.Equal(minute(want)) {
			t.Errorf("before %s: %s %t, want minute %d", offset, got, ok, want)
		}
	}
	for _, c := range []RestorePointCreated{
		{At: minute(8), Epochs: map[GroupID]Epoch{0: ep(1)}},
		{At: minute(9), Epochs: map[GroupID]Epoch{0: ep(2)}},
	} {
		if _, res := applyAll(t, s, c); res.OK {
			t.Errorf("accepted: %+v", c)
		}
	}
}

func TestFirstUsablePoint(t *testing.T) {
	s, _ := applyAll(t, NewState(), citusBackedUp...)
	ended := testTime.Add(-24 * time.Hour)
	// The second point may have been written just before the backup ended.
	s.ScheduledPoints = []RestorePointRun{{ended.Add(-29 * time.Second), testTime, 30 * time.Second}}
	first, _ := s.RecoverableRange(s.Groups[1])
	if _, res := s.PlanRestore(RestoreBegin{All: true, To: first}, testTime); !res.OK ||
		first.Sub(ended) != 31*time.Second {
		t.Errorf("%s: %v", first, res)
	}
	for _, early := range []time.Duration{time.Second, time.Hour} {
		if _, res := s.PlanRestore(RestoreBegin{All: true, To: first.Add(-early)}, testTime); res.OK ||
			!strings.HasSuffix(res.Reason, first.Format(timeLayout)) {
			t.Errorf("%s earlier: %v", early, res)
		}
	}
}

func TestRestoreAfterGroupRemoval(t *testing.T) {
	retire := GroupSet{Group: 1, Retired: new(true)}
	now := testTime.Add(time.Hour)
	for name, tc := range map[string]struct {
		commands      []Command
		hasOtherGroup bool
	}{
		"retired":                 {[]Command{retire}, false},
		"deleted":                 {[]Command{retire, NodeRemove{Node: "w"}}, false},
		"another worker is there": {[]Command{retire}, true},
	} {
		s, _ := applyAll(t, NewState(), seq(citusBackedUp, tc.commands...)...)
		s.ScheduledPoints = []RestorePointRun{{testTime.Add(-time.Hour), now, time.Minute}}
		if tc.hasOtherGroup {
			other := s.Groups[0]
			other.ID = 2
			s.Groups[2] = other
		}
		first, _ := s.RecoverableRange(s.Groups[0])
		if _, res := s.PlanRestore(RestoreBegin{All: true, To: first}, now); !res.OK || first.Before(testTime) {
			t.Errorf("%s: the range begins at %s: %v", name, first, res)
		}
		if _, res := s.PlanRestore(RestoreBegin{All: true, To: first.Add(-time.Second)}, now); res.OK ||
			!strings.Contains(res.Reason, "a worker group was removed later") {
			t.Errorf("%s: before the range: %v", name, res)
		}
		from, _ := s.RecoverableRange(s.Groups[1])
		if _, res := s.PlanRestore(RestoreBegin{Group: 1, Name: Latest}, now); res.OK || !from.IsZero() {
			t.Errorf("%s: the removed group can be restored from %s: %v", name, from, res)
		}
	}
}

func TestReinstatedGroupLacksRestorePoints(t *testing.T) {
	s, _ := applyAll(t, NewState(), seq(citusBackedUp, GroupSet{Group: 1, Retired: new(true)},
		RestorePointCreated{At: testTime.Add(time.Minute), Epochs: map[GroupID]Epoch{0: ep(1)}},
		GroupSet{Group: 1, Retired: new(false)})...)
	plan, res := s.PlanRestore(RestoreBegin{All: true, Name: Latest}, testTime.Add(time.Hour))
	if !res.OK || !plan[0].To.Equal(testTime) {
		t.Errorf("the restore does not use the point from before the retirement: %+v, %v", plan, res)
	}
}

func TestPausesInRestorePointsDisplaceNoUsablePoint(t *testing.T) {
	s, last := NewState(), testTime
	for range maxPoints {
		last = last.Add(3 * time.Minute)
		s.ScheduledPoints = append(s.ScheduledPoints, RestorePointRun{last.Add(-time.Minute), last, time.Minute})
		if !s.MaySkipPointAfter(last) {
			break
		}
		if s.MaySkipPointAfter(last.Add(time.Minute)) {
			t.Fatal("a point is skipped although the cluster state does not have the last one")
		}
	}
	if got := len(s.ScheduledPoints); got < maxPoints/2 || got >= maxPoints {
		t.Errorf("points are skipped until there are %d series", got)
	}
}

func TestNewBackupNeedsRestorePoints(t *testing.T) {
	s := NewState()
	s.ScheduledPoints = []RestorePointRun{{testTime.Add(-time.Hour), testTime, time.Minute}}
	for age, want := range map[time.Duration]bool{-time.Hour: false, time.Minute: false, 2 * time.Minute: true} {
		s.Groups[0] = Group{Backups: GroupBackups{Catalog: []Backup{{Ended: testTime.Add(-age)}}}}
		if got := s.MaySkipPointAfter(testTime); got != want {
			t.Errorf("with a backup that has ended %s before the last point: %t", age, got)
		}
	}
	s.Groups[0], s.ScheduledPoints[0].From = Group{}, testTime
	if s.MaySkipPointAfter(testTime) {
		t.Error("a point is skipped after a single one that followed a pause")
	}
}
