package rest

import (
	"net/http"
	"slices"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// TestStandbyFromBeforeRestoreFailsHealthCheck checks that readers are not sent to a standby that still has the data
// from before a point-in-time restore.
func TestStandbyFromBeforeRestoreFailsHealthCheck(t *testing.T) {
	st := viewtest.Status(viewtest.Coord2)
	n, _ := st.OwnNode()
	for restored, want := range map[fsm.Timeline]bool{
		st.Self.Report.Timeline:     true,
		st.Self.Report.Timeline + 1: false,
	} {
		g := st.State.Groups[n.Group]
		g.PastRestores = []fsm.PastRestore{{Fork: &fsm.Fork{Timeline: restored, Parent: restored - 1}}}
		st.State.Groups[n.Group] = g
		if ok, err := checkStandby(st, nil); err != nil || ok != want {
			t.Errorf("the restore created timeline %d, the standby is on timeline %d: %v, %v", restored,
				st.Self.Report.Timeline, ok, err)
		}
	}
}

func TestHealthChecks(t *testing.T) {
	primaryPaths := []string{"/", "/primary", "/read-write", "/master"}
	always := []string{"/patroni", "/failsafe", "/cluster", "/history", "/config", "/metrics"}
	alive := append([]string{"/health", "/liveness"}, always...)
	want := map[string][]string{ // These paths answer 200, and all others answer 503.
		"primary": slices.Concat(primaryPaths, alive,
			[]string{"/leader", "/read-only", "/read-only-sync", "/read-only-quorum", "/readiness"}),
		"quorum": slices.Concat(alive, []string{
			"/replica", "/read-only", "/quorum", "/synchronous", "/sync",
			"/read-only-quorum", "/read-only-sync", "/readiness",
		}),
		"read-only": slices.Concat(alive,
			[]string{"/leader", "/read-only", "/read-only-sync", "/read-only-quorum", "/readiness"}),
		"foreign data":      slices.Concat(alive, []string{"/leader"}),
		"async":             alive, // 16 MiB behind
		"async, balanced":   slices.Concat(alive, []string{"/replica", "/read-only", "/asynchronous", "/async"}),
		"granted, not open": slices.Concat(alive, []string{"/leader"}),
		"lease over":        alive,
		"revoked":           slices.Concat(alive, []string{"/leader"}),
		"old primary":       alive,
		"other epoch":       slices.Concat(alive, []string{"/leader"}),
		"primary dead":      slices.Concat(always, []string{"/leader", "/liveness"}),
		"loop stuck": slices.Concat(always, []string{
			"/health", "/replica", "/read-only", "/quorum",
			"/synchronous", "/sync", "/read-only-quorum", "/read-only-sync", "/readiness",
		}),
		"no loop yet":  always,
		"no state yet": {"/patroni", "/failsafe", "/metrics"},
		"not streaming": slices.Concat(alive, []string{
			"/replica", "/read-only", "/quorum", "/synchronous", "/sync",
			"/read-only-quorum", "/read-only-sync",
		}),
	}
	paths := always
	for path := range healthChecks {
		paths = append(paths, path)
	}
	statuses := sampleStatuses()
	if len(statuses) != len(want) {
		t.Fatalf("%d situations, %d expectations", len(statuses), len(want))
	}
	for name, st := range statuses {
		for _, path := range paths {
			code := http.StatusServiceUnavailable
			if slices.Contains(want[name], path) {
				code = http.StatusOK
			}
			for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
				if w := requestWithToken(t, st, method, path); w.Code != code {
					t.Errorf("%s: %s %s answered %d, want %d", name, method, path, w.Code, code)
				}
			}
		}
	}
}

func TestHealthCheckQueryParameters(t *testing.T) {
	balanced := sampleStatuses()["async, balanced"]
	for _, c := range []struct {
		st     view.Status
		target string
		want   int
	}{
		{balanced, "/replica?lag=100", 503},
		{balanced, "/replica?lag=100MB", 200},
		{balanced, "/replica?lag=16MB", 200},
		{balanced, "/replica?lag=1kB", 503},
		{balanced, "/replica?lag=much", 400},
		{balanced, "/replica?replication_state=streaming", 200},
		{sampleStatuses()["not streaming"], "/replica?replication_state=streaming", 503},
		{balanced, "/replica?tag_disk=hdd", 200},
		{balanced, "/replica?tag_disk=ssd", 503},
		{balanced, "/replica?tag_nosync=true", 200},
		{balanced, "/replica?tag_clonefrom=true", 503},
		{balanced, "/readiness", 503},
		{balanced, "/readiness?lag=100MB", 200},
		{balanced, "/readiness?lag=100MB&mode=write", 200},
		{balanced, "/readiness?mode=read", 400},
		{viewtest.Status(viewtest.Coord1), "/primary?lag=rubbish&tag_x=y", 200}, // Filters apply only to standbys.
	} {
		if w := requestWithToken(t, c.st, http.MethodGet, c.target); w.Code != c.want {
			t.Errorf("%s answered %d, want %d: %s", c.target, w.Code, c.want, w.Body)
		}
	}
}

func TestQuorumOfTwoIsNotSynchronous(t *testing.T) {
	st := statusWith(viewtest.Coord2, func(st *view.Status) {
		editGroup(st, 0, func(g *fsm.Group) {
			g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, viewtest.Coord2, viewtest.Coord3)}
		})
	})
	for path, want := range map[string]int{"/quorum": 200, "/synchronous": 503} {
		if w := requestWithToken(t, st, http.MethodGet, path); w.Code != want {
			t.Errorf("%s answered %d, want %d", path, w.Code, want)
		}
	}
}
