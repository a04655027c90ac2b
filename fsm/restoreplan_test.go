package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestRestoreTargets(t *testing.T) {
	ago := func(d time.Duration) time.Time { return testTime.Add(-d) }
	named := func(name string, at time.Time) Command {
		return RestorePointCreated{Name: name, From: at, At: at, Epochs: map[GroupID]Epoch{0: ep(1), 1: ep(1)}}
	}
	down := []Command{
		Tick{map[NodeID]Report{"a": {Archived: Archived{Timeline: 2, LSN: 500, To: ago(time.Minute)}}}},
		Expire{0, ep(1)},
	}
	release := named("release", ago(time.Hour))
	const inWAL = "release 2026-01-02T02:04:05.000Z"
	for _, tc := range []struct {
		name    string
		first   []Command
		request RestoreBegin
		want    Restore
		refuse  string
	}{
		{
			"a name",
			seq(backedUp, release),
			RestoreBegin{Name: "release"},
			Restore{Node: "a", To: ago(time.Hour), Point: inWAL},
			"",
		},
		{"an unknown name", backedUp, RestoreBegin{Name: "release"}, Restore{}, "no restore point"},
		{
			"a name from before the backup",
			seq(backedUp, named("old", ago(48*time.Hour))),
			RestoreBegin{Name: "old"},
			Restore{},
			"before the first backup",
		},
		{"latest", backedUp, RestoreBegin{Name: Latest}, Restore{Node: "a", To: testTime, Latest: true}, ""},
		{
			"latest without a primary",
			seq(backedUp, down...),
			RestoreBegin{Name: Latest},
			Restore{Node: "a", To: ago(time.Minute), Latest: true, GroupIsDown: true},
			"",
		},
		{
			"the primary's host is lost",
			seq(backedUp, down...),
			RestoreBegin{To: ago(time.Hour), Silent: []NodeID{"a"}},
			Restore{Node: "b", To: ago(time.Hour), GroupIsDown: true},
			"",
		},
		{
			"the next primary was lost before its promotion",
			seq(seq(backedUp, down...), GrantLease{
				Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second,
				SyncSet: NewSyncSet(0),
			}, Expire{0, ep(2)}),
			RestoreBegin{To: ago(time.Hour)},
			Restore{Node: "a", To: ago(time.Hour), GroupIsDown: true},
			"",
		},
		{
			"all hosts are lost",
			seq(backedUp, down...),
			RestoreBegin{Name: Latest, Silent: []NodeID{"a", "b", "c"}},
			Restore{},
			"no running node",
		},
		{"beyond the archive", seq(backedUp, down...), RestoreBegin{To: testTime}, Restore{}, "--to latest"},
		{
			"latest of all groups",
			seq(citusBackedUp, release),
			RestoreBegin{All: true, Name: Latest},
			Restore{Node: "a", To: testTime, Point: ScheduledPointName(testTime)},
			"",
		},
		{
			"a time means the last point before it",
			seq(citusBackedUp, release),
			RestoreBegin{All: true, To: ago(time.Second)},
			Restore{Node: "a", To: ago(time.Hour), Point: inWAL},
			"",
		},
		{
			"latest of all groups is in every archive",
			seq(seq(citusBackedUp, release), down...),
			RestoreBegin{All: true, Name: Latest},
			Restore{Node: "a", To: ago(time.Hour), Point: inWAL, GroupIsDown: true},
			"",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := applyAll(t, NewState(), tc.first...)
			s, res := applyAll(t, s, tc.request)
			if res.OK != (tc.refuse == "") || !strings.Contains(res.Reason, tc.refuse) {
				t.Fatalf("%+v, want %q", res, tc.refuse)
			}
			if r := s.Groups[0].Restore; res.OK {
				got := Restore{Node: r.Node, To: r.To, Point: r.Point, Latest: r.Latest, GroupIsDown: r.GroupIsDown}
				if diff := cmp.Diff(tc.want, got); diff != "" {
					t.Error(diff)
				}
			}
		})
	}

	s, _ := applyAll(t, NewState(), seq(backedUp, release, named("later", ago(time.Minute)))...)
	for _, name := range []string{"release", Latest, "2026", "a b", "it's", strings.Repeat("x", 39)} {
		if _, res := applyAll(t, s, named(name, testTime)); res.OK {
			t.Errorf("the restore point name %q was accepted", name)
		}
	}
	s, _ = applyAll(t, s, RestoreBegin{Name: "release"}, RestoreMove{}, Expire{0, ep(1)}, RestoreMove{Done: true})
	if len(s.NamedPoints) != 1 || s.NamedPoints[0].Name != "release" {
		t.Errorf("points after the restore: %+v", s.NamedPoints)
	}
}
