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
		if ok := checkStandby(st, nil); ok != want {
			t.Errorf("the restore created timeline %d, the standby is on timeline %d: %v", restored,
				st.Self.Report.Timeline, ok)
		}
	}
}

func TestHealthChecks(t *testing.T) {
	primaryPaths := []string{"/", "/primary", "/read-write", "/master"}
	always := []string{"/patroni", "/failsafe", "/cluster", "/history", "/config", "/metrics"}
	alive := append([]string{"/health", "/liveness"}, always...)
	open := []string{
		"/leader", "/read-only", "/read-only-sync", "/read-only-synchronous", "/read-only-quorum", "/readiness",
	}
	inQuorum := []string{"/replica", "/read-only", "/quorum", "/read-only-quorum"}
	want := map[string][]string{ // These paths answer 200, and all others answer 503.
		"primary":           slices.Concat(primaryPaths, alive, open),
		"quorum":            slices.Concat(alive, inQuorum, []string{"/readiness"}),
		"read-only":         slices.Concat(alive, open),
		"foreign data":      slices.Concat(alive, []string{"/leader"}),
		"async":             alive, // 16 MiB behind
		"async, balanced":   slices.Concat(alive, []string{"/replica", "/read-only", "/asynchronous", "/async"}),
		"granted, not open": slices.Concat(alive, []string{"/leader"}),
		"lease over":        alive,
		"revoked":           slices.Concat(alive, []string{"/leader"}),
		"old primary":       alive,
		"other epoch":       slices.Concat(alive, []string{"/leader"}),
		"primary dead":      slices.Concat(always, []string{"/leader", "/liveness"}),
		"loop stuck":        slices.Concat(always, inQuorum, []string{"/health", "/readiness"}),
		"no loop yet":       always,
		"no state yet":      {"/patroni", "/failsafe", "/metrics"},
		"not streaming":     slices.Concat(alive, inQuorum),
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
		{balanced, "/replica?lag=much", 200},
		{balanced, "/replica?replication_state=streaming", 200},
		{sampleStatuses()["not streaming"], "/replica?replication_state=streaming", 503},
		{balanced, "/replica?tag_disk=hdd", 200},
		{balanced, "/replica?tag_disk=ssd", 503},
		{balanced, "/replica?tag_nosync=true", 200},
		{balanced, "/replica?tag_clonefrom=true", 503},
		{balanced, "/readiness", 503},
		{balanced, "/readiness?lag=100MB", 200},
		{balanced, "/readiness?lag=100MB&mode=write", 200},
		{balanced, "/readiness?mode=read", 503},
		{viewtest.Status(viewtest.Coord1), "/read-only?tag_x=y", 503},
		{viewtest.Status(viewtest.Coord1), "/primary?lag=rubbish&tag_x=y", 200},
	} {
		if w := requestWithToken(t, c.st, http.MethodGet, c.target); w.Code != c.want {
			t.Errorf("%s answered %d, want %d: %s", c.target, w.Code, c.want, w.Body)
		}
	}
}

// TestRolesOfStandbys checks that the health checks, /patroni and /cluster agree about both standbys in a set.
func TestRolesOfStandbys(t *testing.T) {
	pathOf := map[string]string{"sync_standby": "/sync", "quorum_standby": "/quorum", "replica": "/async"}
	for _, c := range []struct {
		mode  fsm.Mode
		count int
		want  [2]string
	}{
		{fsm.On, 1, [2]string{"sync_standby", "replica"}},
		{fsm.On, 2, [2]string{"sync_standby", "sync_standby"}},
		{fsm.Quorum, 1, [2]string{"quorum_standby", "quorum_standby"}},
		{fsm.Quorum, 2, [2]string{"quorum_standby", "quorum_standby"}},
	} {
		for i, id := range []fsm.NodeID{viewtest.Coord2, viewtest.Coord3} {
			st := statusWith(id, func(st *view.Status) {
				editGroup(st, 0, func(g *fsm.Group) {
					g.Mode = c.mode
					g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(c.count, viewtest.Coord2, viewtest.Coord3)}
				})
				n := st.State.Nodes[id]
				n.Tags = fsm.Tags{}
				st.State.Nodes[id] = n
			})
			status, _ := getJSON(t, st, "/patroni").(map[string]any)
			for role, path := range pathOf {
				passes := requestWithToken(t, st, http.MethodGet, path).Code == http.StatusOK
				if passes != (role == c.want[i]) || role != "replica" && (status[role] == true) != passes {
					t.Errorf("%+v: on %s, %s passes: %t, and /patroni has %v", c, id, path, passes, status)
				}
			}
			for _, m := range view.Members(st) {
				if got := memberView(st, m).Role; m.ID == id && got != c.want[i] {
					t.Errorf("%+v: /cluster calls %s %s", c, id, got)
				}
			}
		}
	}
}
