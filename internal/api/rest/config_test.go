package rest

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// racingNode commits another user's change of the settings just before the first command that it is given.
type racingNode struct {
	*fakeNode
	raced bool
}

func (w *racingNode) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if !w.raced {
		w.raced = true
		settings := w.st.State.Cluster.Settings
		settings.DegradeAfter = 9 * time.Second
		change := w.st.State.Cluster.ReplaceSettings(settings, fsm.UserAuthor("anna"))
		if _, err := w.fakeNode.Submit(ctx, change); err != nil {
			return fsm.Result{}, err
		}
	}
	return w.fakeNode.Submit(ctx, c)
}

func TestConfigKeepsConcurrentChange(t *testing.T) {
	for method, want := range map[string]int{"PATCH": http.StatusOK, "PUT": http.StatusConflict} {
		w := &racingNode{fakeNode: &fakeNode{st: viewtest.Status(viewtest.Coord1)}}
		access := Access{Writes: true, Credentials: testCredentials, Names: testHostNames}
		s := New(Config{Source: w, Log: slog.New(slog.DiscardHandler), Access: access})
		got := sendRequest(t, s, "10.0.0.1", method, "/config", `{"ttl":30}`, "Authorization", basicAdmin)
		settings := w.st.State.Cluster.Settings
		changed := settings.TTL == 30*time.Second
		require.Equal(t, want, got.Code, "%s: %s", method, got.Body)
		require.Equal(t, 9*time.Second, settings.DegradeAfter, "%s: %s: %+v", method, got.Body, settings)
		require.Equal(t, want == http.StatusOK, changed, "%s: %s", method, got.Body)
	}
}

// TestConfigNeedsValidationByLiveNodes checks that every node that is up has to validate a new parameter value. A node
// that is down is skipped, and removing a value needs no validation.
func TestConfigNeedsValidationByLiveNodes(t *testing.T) {
	s, w := newTestServer(Access{Writes: true})
	w.validate = func(_ context.Context, n fsm.Node, _ fsm.Parameters) ([]settings.Change, error) {
		if n.ID == viewtest.Coord3 {
			return nil, context.DeadlineExceeded
		}
		return nil, nil
	}
	for _, c := range []struct {
		value   string
		silence time.Duration
		status  int
	}{
		{`"8MB"`, 0, http.StatusServiceUnavailable},
		{`"9MB"`, time.Minute, http.StatusOK},
		{"null", 0, http.StatusOK},
	} {
		w.st.SinceKeepalive[viewtest.Coord3], w.commands = c.silence, nil
		body := `{"postgresql":{"parameters":{"work_mem":` + c.value + `}}}`
		got := sendRequest(t, s, "10.0.0.1", "PATCH", "/config", body, "Authorization", basicAdmin)
		if got.Code != c.status || (len(w.commands) > 0) != (c.status == http.StatusOK) {
			t.Errorf("%+v: status %d %s, commands %v", c, got.Code, got.Body, w.commands)
		}
	}
}

// TestConfigExplainsFailedValidation checks that the status is 400 if a server rejects the parameters, and 503 if a
// server does not answer.
func TestConfigExplainsFailedValidation(t *testing.T) {
	for want, answer := range map[int]error{
		http.StatusBadRequest: rpc.Refusef("bad rules"), http.StatusServiceUnavailable: context.DeadlineExceeded,
	} {
		s, w := newTestServer(Access{Writes: true})
		w.validate = func(context.Context, fsm.Node, fsm.Parameters) ([]settings.Change, error) { return nil, answer }
		const body = `{"postgresql":{"parameters":{"work_mem":"8MB"}}}`
		got := sendRequest(t, s, "10.0.0.1", "PATCH", "/config", body, "Authorization", basicAdmin)
		require.Equal(t, want, got.Code)
		require.NotContains(t, got.Body.String(), "--force", got.Body)
		require.Empty(t, w.commands)
	}
}

func TestConfigDoesNotWaitLongForHungNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := newTestServer(Access{Writes: true})
		w.validate = func(ctx context.Context, _ fsm.Node, _ fsm.Parameters) ([]settings.Change, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		const body = `{"postgresql":{"parameters":{"work_mem":"8MB"}}}`
		began := time.Now()
		sendRequest(t, s, "10.0.0.1", "PATCH", "/config", body, "Authorization", basicAdmin)
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("the answer took %s", took)
		}
	})
}

// TestConfigUpdatesInPatroniFormat checks that PATCH and PUT /config change the requested keys, and respond with the
// resulting configuration. An empty list of command kinds means that no Raft command may be submitted.
func TestConfigUpdatesInPatroniFormat(t *testing.T) {
	logical := func(w *fakeNode) {
		editGroup(&w.st, 0, func(g *fsm.Group) {
			g.Slots = []fsm.Slot{{Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput"}}
		})
	}
	for _, tc := range []struct {
		method, body string
		setup        func(*fakeNode)
		want         map[string]any // values in the response, by their dotted path
		kinds        string         // the kinds of the submitted commands
	}{
		{"PATCH", `{"pause":true}`, nil, map[string]any{"pause": true}, "group_set"},
		{"PATCH", `{"pause":false}`, disableFailover, map[string]any{"pause": false}, "group_set"},
		{"PATCH", `{"pause":null}`, disableFailover, map[string]any{"pause": false}, "group_set"},
		{"PATCH", `{"pause":false}`, nil, map[string]any{"pause": false}, ""},
		{"PATCH", `{"synchronous_node_count":2}`, nil, map[string]any{"synchronous_node_count": 2.0}, "group_set"},
		{
			"PATCH",
			`{"synchronous_mode":true,"synchronous_mode_strict":true}`, nil,
			map[string]any{"synchronous_mode": true, "synchronous_mode_strict": true},
			"group_set",
		},
		{"PATCH", `{"synchronous_mode":"off"}`, nil, map[string]any{"synchronous_mode": false}, "group_set"},
		{
			"PATCH",
			`{"maximum_lag_on_syncnode":-1,"failsafe_mode":true}`, nil,
			map[string]any{"maximum_lag_on_syncnode": 0.0, "failsafe_mode": true},
			"group_set",
		},
		{
			"PATCH",
			`{"ttl":30,"loop_wait":10,"retry_timeout":10,"maximum_lag_on_failover":1048576}`, nil,
			map[string]any{"ttl": 30.0, "maximum_lag_on_failover": 1048576.0},
			"record_request settings_put",
		},
		{
			"PATCH",
			`{"primary_start_timeout":"30s","matriarch":{"degrade_after":"3s"}}`, nil,
			map[string]any{"primary_start_timeout": 30.0, "matriarch.degrade_after": "3s"},
			"record_request settings_put",
		},
		{
			"PATCH",
			`{"postgresql":{"use_pg_rewind":true,"parameters":{"work_mem":"64MB","Max_Connections":300}}}`, nil,
			map[string]any{"postgresql.parameters.work_mem": "64MB", "postgresql.parameters.max_connections": "300"},
			"parameters_put",
		},
		{
			"PATCH",
			`{"postgresql":{"pg_hba":["host all all 10.0.0.0/8 scram-sha-256"]}}`, nil,
			map[string]any{"postgresql.pg_hba": []any{"host all all 10.0.0.0/8 scram-sha-256"}},
			"parameters_put",
		},
		{"PATCH", `{"postgresql":{"parameters":{}}}`, nil, nil, ""},
		{
			"PATCH",
			`{"slots":{"x":{"type":"physical"}}}`, nil,
			map[string]any{"slots.x.type": "physical"},
			"record_request slot_put",
		},
		{
			"PATCH",
			`{"slots":{"cdc":{"type":"logical","database":"app","plugin":"pgoutput"}}}`, logical,
			map[string]any{"slots.cdc.plugin": "pgoutput"},
			"",
		},
		{"PATCH", `{"slots":{"cdc":null}}`, logical, map[string]any{"slots": nil}, "record_request slot_drop"},
		{"PATCH", `{"slots":{"x":null}}`, nil, nil, ""},
		{
			"PUT",
			`{"ttl":5}`, func(w *fakeNode) { disableFailover(w); logical(w) },
			map[string]any{"ttl": 5.0, "pause": false, "slots": nil, "synchronous_mode": "quorum"},
			"record_request config_change",
		},
		{
			"PUT",
			`{"ttl":30,"loop_wait":10,"postgresql":{"use_pg_rewind":true,"parameters":{"work_mem":"1MB"}}}`, nil,
			map[string]any{"ttl": 30.0, "postgresql.parameters.work_mem": "1MB"},
			"record_request config_change",
		},
	} {
		t.Run(tc.method+" "+tc.body, func(t *testing.T) {
			s, w := newTestServer(Access{Writes: true})
			if tc.setup != nil {
				tc.setup(w)
			}
			got := sendRequest(t, s, "192.0.2.1", tc.method, "/config", tc.body, "Authorization", basicAdmin)
			var doc any
			if err := json.Unmarshal(got.Body.Bytes(), &doc); err != nil || got.Code != http.StatusOK {
				t.Fatalf("%d %s", got.Code, got.Body)
			}
			for path, want := range tc.want {
				at := doc
				for name := range strings.SplitSeq(path, ".") {
					at = at.(map[string]any)[name]
				}
				if diff := cmp.Diff(want, at); diff != "" {
					t.Errorf("%s: %s", path, diff)
				}
			}
			var kinds []string
			for _, c := range w.commands {
				kinds = append(kinds, c.Kind())
			}
			if strings.Join(kinds, " ") != tc.kinds {
				t.Errorf("%v, want %s", kinds, tc.kinds)
			}
		})
	}
	t.Run("cluster-wide parameter", func(t *testing.T) {
		s, w := newTestServer(Access{Writes: true})
		w.st.State = w.st.State.WithParameters(fsm.ClusterScope,
			fsm.Parameters{Values: map[string]string{"work_mem": "1MB"}})
		for method, want := range map[string]int{"PATCH": 400, "PUT": 200} {
			text := map[string]string{
				"PATCH": `{"postgresql":{"parameters":{"work_mem":null}}}`,
				"PUT":   `{"postgresql":{"parameters":{}}}`,
			}[method]
			if got := sendRequest(t, s, "192.0.2.1", method, "/config", text, "Authorization",
				basicAdmin); got.Code != want ||
				!strings.Contains(got.Body.String(), "work_mem") {
				t.Errorf("%s: %d %s", method, got.Code, got.Body)
			}
		}
		delete(w.st.State.Groups, 1)
		w.st.State.Nodes["a"] = fsm.Node{ID: "a", Name: "a", Group: fsm.NoGroup}
		if got := sendRequest(t, s, "192.0.2.1", "PATCH", "/config", `{"postgresql":{"parameters":{"work_mem":null}}}`,
			"Authorization", basicAdmin); got.Code != 200 || strings.Contains(got.Body.String(), "work_mem") {
			t.Errorf("with one group: %d %s", got.Code, got.Body)
		}
		w.st.State = w.st.State.WithParameters(fsm.GroupScope(0),
			fsm.Parameters{Values: map[string]string{"work_mem": "2MB"}})
		if got := sendRequest(t, s, "192.0.2.1", "PATCH", "/config", `{"postgresql":{"parameters":{"work_mem":"3MB"}}}`,
			"Authorization", basicAdmin); got.Code != 200 || !strings.Contains(got.Body.String(), `"3MB"`) {
			t.Errorf("with one group that has its own parameters: %d %s", got.Code, got.Body)
		}
	})
	t.Run("PUT of the current configuration changes nothing", func(t *testing.T) {
		s, w := newTestServer(Access{Writes: true})
		logical(w)
		w.st.State = w.st.State.WithParameters(fsm.ClusterScope,
			fsm.Parameters{Values: map[string]string{"work_mem": "1MB"}, HBA: []string{"host all all all reject"}})
		shown := sendRequest(t, s, "192.0.2.1", "GET", "/config", "", "Authorization", basicAdmin).Body.String()
		got := sendRequest(t, s, "192.0.2.1", "PUT", "/config", shown, "Authorization", basicAdmin)
		require.Equal(t, http.StatusOK, got.Code)
		require.Empty(t, w.commands)
		require.Equal(t, shown, got.Body.String(), got.Body)
	})
}

func TestRefusedRequestChangesNothingAndListsAllErrors(t *testing.T) {
	const badPlugin = `"slots":{"s":{"type":"logical","database":"app","plugin":"no_such_plugin"}}`
	for _, tc := range []struct {
		path, body string
		want       []string
	}{
		{"/config", `{"synchronous_mode":true,` + badPlugin + `}`, []string{"no_such_plugin"}},
		{
			"/config", `{"ttl":1,"tll":30,"failsafe_mode":"maybe","master_start_timeout":"x"}`,
			[]string{"4 errors", "for ttl", `"tll"`, "failsafe_mode", "primary_start_timeout"},
		},
		{
			"/config", `{"failsafe_mode":true,"matriarch":{"a":1,"b":2},"slots":{"A":{},"B":{},"c":1}}`,
			[]string{"5 errors", `setting "a"`, `setting "b"`, `name "A"`, `name "B"`, "slots.c"},
		},
		{
			"/config",
			`{"ttl":1,"postgresql":{"x":1,"pg_hba":["host all"],"parameters":{"no_such":1,"a":[]}},` + badPlugin + `}`,
			[]string{"6 errors", "for ttl", "postgresql.x", "host all", "set no_such", "a must be", "no_such_plugin"},
		},
		{
			"/config", `{"slots":{"A":{"type":"logical","plugin":"/x"}}}`,
			[]string{`name "A"`, "needs a database", "not a plain name"},
		},
		{"/restart", `{"role":"boss","timeout":0,"when":1}`, []string{"3 errors", "role", "Timeout", "when"}},
	} {
		s, w := newTestServer(Access{Writes: true})
		method := map[string]string{"/config": "PATCH", "/restart": "POST"}[tc.path]
		got := sendRequest(t, s, "192.0.2.1", method, tc.path, tc.body, "Authorization", basicAdmin)
		if got.Code/100 != 4 || len(w.commands) > 0 {
			t.Errorf("%s: status %d, submitted %v", tc.body, got.Code, w.commands)
		}
		for _, want := range tc.want {
			if !strings.Contains(got.Body.String(), want) {
				t.Errorf("%s: %q is missing in: %s", tc.body, want, got.Body)
			}
		}
	}
}

func TestConfigAcceptsFormerKeyOfPatroni(t *testing.T) {
	for _, method := range []string{"PATCH", "PUT"} {
		s, w := newTestServer(Access{Writes: true})
		got := sendRequest(t, s, "192.0.2.1", method, "/config", `{"master_start_timeout":45}`,
			"Authorization", basicAdmin)
		if wait := w.st.State.Cluster.Settings.RestartWait; got.Code != http.StatusOK || wait != 45*time.Second {
			t.Errorf("%s: status %d, restart_wait %s: %s", method, got.Code, wait, got.Body)
		}
	}
}

func TestPatronisDefaultOfStrictIsNoOverride(t *testing.T) {
	for isStrict, want := range map[bool]fsm.SettingValues{true: {"strict": fsm.StrictAuto}, false: nil} {
		settings, change := fsm.DefaultSettings(), fsm.GroupSet{}
		key := patroniKeys(settings, fsm.Group{Strict: isStrict})["synchronous_mode_strict"]
		require.NoError(t, key.setValue(&settings, &change, "synchronous_mode_strict", false))
		require.Equal(t, want, change.Values)
	}
}
