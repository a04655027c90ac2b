package rest

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/api/metrics"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

type statusSource struct {
	admin.Node
	st view.Status
}

func (s statusSource) Status(context.Context) view.Status { return s.st }

// testHostNames are the Host headers that the tests send: the default of httptest, and the name in raw requests.
var testHostNames = []string{"example.com", "x"}

func newServerWithMetrics(st view.Status) *Server {
	return New(Config{
		Source: statusSource{st: st}, Access: Access{Names: testHostNames, Credentials: testCredentials},
		Metrics: metrics.New("scope", st.Name, "test"), Log: slog.New(slog.DiscardHandler),
	})
}

// requestWithToken serves an authenticated request, whose response therefore includes the private fields.
func requestWithToken(t *testing.T, st view.Status, method, target string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	s := New(Config{
		Source: statusSource{st: st}, Access: Access{Names: testHostNames, Credentials: testCredentials},
		Log: slog.New(slog.DiscardHandler),
	})
	if target == "/metrics" { // A metrics registry is slow to create, so only this path gets one.
		s = newServerWithMetrics(st)
	}
	r := httptest.NewRequestWithContext(t.Context(), method, target, nil)
	r.Header.Set("Authorization", "Bearer "+goodToken)
	r.TLS = &tls.ConnectionState{}
	s.Handler().ServeHTTP(w, r)
	return w
}

// statusWith returns a node's sample status after applying change to it.
func statusWith(id fsm.NodeID, change func(*view.Status)) view.Status {
	st := viewtest.Status(id)
	change(&st)
	return st
}

func editGroup(st *view.Status, id fsm.GroupID, change func(*fsm.Group)) {
	g := st.State.Groups[id]
	change(&g)
	st.State.Groups[id] = g
}

// sampleStatuses returns a node's status for each role and condition that matters to a health check.
func sampleStatuses() map[string]view.Status {
	return map[string]view.Status{
		"primary": viewtest.Status(viewtest.Coord1),
		"quorum":  viewtest.Status(viewtest.Coord2),
		"async":   viewtest.Status(viewtest.Coord3), // tagged noloadbalance
		"async, balanced": statusWith(viewtest.Coord3, func(st *view.Status) {
			n := st.State.Nodes[viewtest.Coord3]
			n.Tags.NoLoadBalance = false
			st.State.Nodes[n.ID] = n
		}),
		"granted, not open": statusWith(viewtest.Coord1,
			func(st *view.Status) { editGroup(st, 0, func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} }) }),
		"lease over": statusWith(viewtest.Coord1, func(st *view.Status) { st.Self.LeaseLeft = 0 }),
		"revoked": statusWith(viewtest.Coord1,
			func(st *view.Status) { editGroup(st, 0, func(g *fsm.Group) { g.Lease.Revoked = true }) }),
		"old primary": statusWith(viewtest.Coord1, func(st *view.Status) {
			editGroup(st, 0, func(g *fsm.Group) {
				next := fsm.Epoch{Inc: 1, N: 3}
				g.Lease.Holder, g.Epoch, g.Sync.Confirmed = viewtest.Coord2, next, next
			})
		}),
		"read-only": statusWith(viewtest.Coord1, func(st *view.Status) { st.Self.Postgres.ReadOnly = true }),
		"foreign data": statusWith(viewtest.Coord1,
			func(st *view.Status) { st.Self.Report.Conditions.Add(fsm.ForeignData.With("1", coded.AsExpected("2"))) }),
		"other epoch": statusWith(viewtest.Coord1, func(st *view.Status) { st.Self.Epoch.N-- }),
		"primary dead": statusWith(viewtest.Coord1,
			func(st *view.Status) { st.Self.Postgres.Reachable, st.Self.Postmaster = false, 0 }),
		"loop stuck":   statusWith(viewtest.Coord2, func(st *view.Status) { st.Self.Age = 11 * time.Second }),
		"no loop yet":  statusWith(viewtest.Coord2, func(st *view.Status) { st.Self = nil }),
		"no state yet": {Node: "x", Name: "x", At: viewtest.Now, State: fsm.NewState()},
		"not streaming": statusWith(viewtest.Coord2, func(st *view.Status) {
			st.Self.Postgres.Streaming = false
			st.Self.Report.State = "running"
		}),
	}
}

// TestUncleanPathsAreNotRedirected checks that a path with extra slashes or dots gets the health check's real answer.
// Load balancers would count a redirect as a success.
// newLeaderSource is a Raft leader that has no keepalive from one node in its first two statuses.
type newLeaderSource struct {
	statusSource
	reads int
}

func (s *newLeaderSource) Status(context.Context) view.Status {
	st := viewtest.Healthy()
	st.Raft.LeadingFor = time.Millisecond
	s.reads++
	if s.reads <= 2 {
		delete(st.SinceKeepalive, viewtest.Coord2)
	}
	return st
}

func TestNewRaftLeaderShowsNoHealthyNodeAsSilent(t *testing.T) {
	for path, silence := range map[string]string{"/cluster": "silent", "/metrics": "} +Inf"} {
		s := newServerWithMetrics(viewtest.Healthy())
		s.cfg.Source = &newLeaderSource{}
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
		r.Header.Set("Authorization", "Bearer "+goodToken)
		r.TLS = &tls.ConnectionState{}
		s.Handler().ServeHTTP(w, r)
		require.Equal(t, http.StatusOK, w.Code, path)
		require.NotContains(t, w.Body.String(), silence, path)
	}
}

func TestUncleanPathsAreNotRedirected(t *testing.T) {
	statuses := sampleStatuses()
	for _, p := range []string{"/primary/", "//primary", "/primary//", "/./primary", "/x/../primary", "/%70rimary/"} {
		for name, want := range map[string]int{"primary": http.StatusOK, "quorum": http.StatusServiceUnavailable} {
			for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
				if w := requestWithToken(t, statuses[name], method, "http://x"+p); w.Code != want {
					t.Errorf("%s: %s %s answered %d, want %d", name, method, p, w.Code, want)
				}
			}
		}
	}
	if w := requestWithToken(t, statuses["quorum"], http.MethodGet,
		"/replica/?replication_state=streaming"); w.Code != http.StatusOK {
		t.Errorf("with a query: %d", w.Code)
	}
}

// TestRequiredPatroniKeysAreAlwaysPresent checks the JSON keys that Patroni's clients read without testing for their
// presence.
func TestRequiredPatroniKeysAreAlwaysPresent(t *testing.T) {
	for name, st := range sampleStatuses() {
		has := func(path string, got any, keys ...string) {
			for _, key := range keys {
				if _, ok := got.(map[string]any)[key]; !ok {
					t.Errorf("%s: %s has no %s: %v", name, path, key, got)
				}
			}
		}
		has("/patroni", getJSON(t, st, "/patroni"), "state", "role", "timeline", "dcs_last_seen", "patroni")
		if st.State.Cluster.ID == "" {
			continue
		}
		for id, n := range st.State.Nodes { // No node has reported a WAL position yet.
			n.Report = fsm.Report{State: "starting"}
			st.State.Nodes[id] = n
		}
		for _, m := range getJSON(t, st, "/cluster").(map[string]any)["members"].([]any) {
			has("/cluster", m, "name", "role", "state", "api_url", "host", "port", "timeline")
			if m.(map[string]any)["role"] != "leader" {
				has("/cluster", m, "lag")
			}
		}
	}
}

func TestWritesAreRefusedByDefault(t *testing.T) {
	for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete} {
		for _, path := range []string{"/", "/primary", "/config", "/switchover", "/restart", "/metrics"} {
			w := requestWithToken(t, viewtest.Status(viewtest.Coord1), method, path)
			if w.Code != http.StatusMethodNotAllowed || w.Header().Get("Allow") == "" {
				t.Errorf("%s %s answered %d", method, path, w.Code)
			}
			var e apiError
			if err := json.Unmarshal(w.Body.Bytes(), &e); err != nil || e.Error.Code != "read_only" ||
				e.Error.Hint == "" {
				t.Errorf("%s %s: %v %s", method, path, err, w.Body)
			}
		}
	}
	if w := requestWithToken(t, viewtest.Status(viewtest.Coord1), http.MethodGet,
		"/nothing"); w.Code != http.StatusNotFound {
		t.Errorf("unknown path answered %d", w.Code)
	}
	if w := requestWithToken(t, viewtest.Status(viewtest.Coord1), http.MethodOptions, "/primary"); w.Body.Len() != 0 {
		t.Errorf("OPTIONS has a body: %s", w.Body)
	}
}

func getJSON(t *testing.T, st view.Status, path string) any {
	t.Helper()
	var v any
	require.NoError(t, json.Unmarshal(requestWithToken(t, st, http.MethodGet, path).Body.Bytes(), &v))
	return v
}

func TestHistoryAndConfig(t *testing.T) {
	want := []any{[]any{1.0, 33554432.0, "no recovery target specified", "2026-03-01T11:00:00Z", "work1-2"}}
	if diff := cmp.Diff(want, getJSON(t, viewtest.Status(viewtest.Work1), "/history")); diff != "" {
		t.Error(diff)
	}
	conf := getJSON(t, viewtest.Status(viewtest.Coord2), "/config").(map[string]any)
	require.Equal(t, 5.0, conf["ttl"], conf)
	require.Equal(t, "quorum", conf["synchronous_mode"])
	require.Equal(t, "1s", conf["matriarch"].(map[string]any)["degrade_after"])
}

func TestMetricsReflectCurrentStatus(t *testing.T) {
	text := requestWithToken(t, viewtest.Status(viewtest.Coord1), http.MethodGet, "/metrics").Body.String()
	for _, want := range []string{
		`patroni_primary{name="coord-1",scope="scope"} 1`, `patroni_replica{name="coord-1",scope="scope"} 0`,
		`matriarch_raft_leader{name="coord-1",scope="scope"} 1`,
		`matriarch_lease_remaining_seconds{name="coord-1",scope="scope"} 4.2`,
		`patroni_postgres_timeline{name="coord-1",scope="scope"} 2`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in the metrics", want)
		}
	}
	withSlot := viewtest.Status(viewtest.Coord1)
	withSlot.Self.Slots = []decide.ObservedSlot{{
		Name: "cdc", Type: fsm.Logical, Active: true, WALStatus: "lost",
		Retained: 7,
	}}
	text = requestWithToken(t, withSlot, http.MethodGet, "/metrics").Body.String()
	for _, want := range []string{
		`slot_active{name="coord-1",scope="scope",slot="cdc",type="logical"} 1`,
		`slot_lost{name="coord-1",scope="scope",slot="cdc",type="logical"} 1`,
		`slot_retained_bytes{name="coord-1",scope="scope",slot="cdc",type="logical"} 7`,
	} {
		if !strings.Contains(text, "matriarch_replication_"+want) {
			t.Errorf("no %s in the metrics", want)
		}
	}
	text = requestWithToken(t, sampleStatuses()["granted, not open"], http.MethodGet, "/metrics").Body.String()
	if !strings.Contains(text, `patroni_primary{name="coord-1",scope="scope"} 0`) {
		t.Error("patroni_primary is not 0 on a primary that does not accept clients yet")
	}
}

func TestNoSecretLeaks(t *testing.T) {
	for _, path := range []string{"/patroni", "/failsafe", "/cluster", "/history", "/config", "/metrics"} {
		text := requestWithToken(t, viewtest.Status(viewtest.Coord1), http.MethodGet, path).Body.String()
		if strings.Contains(text, "hash-of-a-secret") {
			t.Errorf("%s shows the hash of a token", path)
		}
	}
}

func TestServeAndClose(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := newServerWithMetrics(viewtest.Status(viewtest.Coord1))
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(l) }()
	res, err := http.Get("http://" + l.Addr().String() + "/health")
	require.NoError(t, err)
	_, _ = io.Copy(io.Discard, res.Body)
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("status %d", res.StatusCode)
	}
	for range 2 {
		require.NoError(t, s.Close())
	}
	require.NoError(t, <-ended)
}

func TestOnlyRaftLeaderExportsClusterMetrics(t *testing.T) {
	leader := statusWith(viewtest.Coord1, func(st *view.Status) {
		st.SinceKeepalive[viewtest.Coord3] = 12 * time.Second
		delete(st.SinceKeepalive, viewtest.Work1)
		st.Metadata.Synced = false
		editGroup(st, 1, func(g *fsm.Group) { g.AutoFailoverOff, g.Lease.Holder = true, "" })
	})
	text := requestWithToken(t, leader, http.MethodGet, "/metrics").Body.String()
	for _, want := range []string{
		`matriarch_group_primary{group="0",name="coord-1",scope="scope"} 1`,
		`matriarch_group_primary{group="1",name="coord-1",scope="scope"} 0`,
		`matriarch_group_paused{group="1",name="coord-1",scope="scope"} 1`,
		`matriarch_member_silent_seconds{group="0",member="coord-3",name="coord-1",scope="scope"} 12`,
		`matriarch_member_silent_seconds{group="1",member="work1-1",name="coord-1",scope="scope"} +Inf`,
		`matriarch_member_lag_bytes{group="0",member="coord-2"`,
		`matriarch_citus_metadata_synced{name="coord-1",scope="scope"} 0`,
		`matriarch_cluster_healthy{name="coord-1",scope="scope"} 0`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in\n%s", want, text)
		}
	}
	text = requestWithToken(t, viewtest.Status(viewtest.Coord2), http.MethodGet, "/metrics").Body.String()
	if strings.Contains(text, "matriarch_group_") {
		t.Error("a Raft follower exports the metrics of the groups")
	}
}
