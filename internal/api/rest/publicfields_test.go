package rest

import (
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// fieldsOf returns the dotted JSON paths of all fields of a response type.
func fieldsOf(t reflect.Type, prefix string) []string {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t == reflect.TypeFor[time.Time]() {
		return []string{strings.TrimSuffix(prefix, ".")}
	}
	var out []string
	for f := range t.Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		out = append(out, fieldsOf(f.Type, prefix+key+".")...)
	}
	return out
}

// privateFields lists the fields that need a credential, for each resource that has public fields.
var privateFields = map[string][]string{
	"/patroni": {
		"pending_restart_reason", "tags", "database_system_identifier", "epoch", "fence", "fault_text", "rule",
		"reason",
	},
	"/failsafe": {
		"reason", "refusals",
	},
	"/cluster": {
		"members.api_url", "members.host", "members.port", "members.tags", "members.pending_restart_reason",
		"members.epoch", "members.fence", "incarnation", "problems",
	},
}

// TestEveryFieldIsPublicOrPrivate checks that each field of a response is listed either as public or in privateFields,
// so that adding a field forces a decision.
func TestEveryFieldIsPublicOrPrivate(t *testing.T) {
	for path, v := range resources {
		if v.public == nil {
			continue
		}
		have := slices.Sorted(slices.Values(fieldsOf(reflect.TypeOf(v.view(statusWithSecrets())), "")))
		want := slices.Sorted(slices.Values(slices.Concat(v.public, privateFields[path])))
		if diff := cmp.Diff(want, have); diff != "" {
			t.Errorf("%s (-table +fields):\n%s", path, diff)
		}
	}
}

// TestSecurityPageListsPublicFields checks that docs/internals/security.md lists exactly the public fields of each
// resource.
func TestSecurityPageListsPublicFields(t *testing.T) {
	page, err := os.ReadFile("../../../docs/internals/security.md")
	require.NoError(t, err)
	for path, v := range resources {
		var listed, public []string
		if row := regexp.MustCompile("(?m)^\\| `" + path + "` \\|(.*)\\|$").FindSubmatch(page); row != nil {
			for _, f := range regexp.MustCompile("`([^`]+)`").FindAllSubmatch(row[1], -1) {
				listed = append(listed, string(f[1]))
			}
		} else {
			t.Errorf("%s is not in the list", path)
		}
		public = append(public, v.public...)
		slices.Sort(listed)
		slices.Sort(public)
		if diff := cmp.Diff(public, listed); diff != "" {
			t.Errorf("%s (-code +page):\n%s", path, diff)
		}
	}
}

// statusWithSecrets returns a status in which the free-text fields contain the word "secret".
func statusWithSecrets() view.Status {
	return statusWith(viewtest.Coord1, func(st *view.Status) {
		st.Self.Report.Conditions.Add(fsm.FaultDiskFull.With("/secret", 0), fsm.WeakFence.With())
		st.Self.Reason = "secret reason"
		st.Self.Failsafe = &agent.Failsafe{
			On: true, Active: true, Since: viewtest.Now,
			Refusals: map[fsm.NodeID]string{viewtest.Coord2: "secret word"},
		}
	})
}

// TestUnauthenticatedClientsSeeNoPrivateFields checks that no response to an unauthenticated client contains an
// address, a setting, a path, an identifier or free text.
func TestUnauthenticatedClientsSeeNoPrivateFields(t *testing.T) {
	s, _ := newTestServer(Access{})
	s.cfg.Source = statusSource{st: statusWithSecrets()}
	paths := slices.Collect(maps.Keys(healthChecks))
	for path := range resources {
		paths = append(paths, path)
	}
	for _, path := range paths {
		got := sendRequest(t, s, "192.0.2.1", "GET", path, "").Body.String()
		for _, secret := range []string{
			"10.0.0.", "secret", "7300000000000000001", "0aaaaaaa-", "R300", "hdd", "ttl", "incarnation",
		} {
			if strings.Contains(got, secret) {
				t.Errorf("%s reveals %q: %s", path, secret, got)
			}
		}
	}
	for _, tc := range []struct {
		path, credential string
		want             int
		whole            bool
	}{
		{"/cluster", "", 200, false},
		{"/cluster", "Bearer " + goodToken, 200, true},
		{"/cluster", "Bearer wrong", 401, false},
		{"/patroni", basicWrong, 401, false},
		{"/history", "", 401, false},
		{"/config", "", 401, false},
		{"/config", basicAdmin, 200, true},
		{"/primary", basicWrong, 200, false}, // A health check ignores credentials.
		{"/primary", basicAdmin, 200, false},
	} {
		var header []string
		if tc.credential != "" {
			header = []string{"Authorization", tc.credential}
		}
		got := sendRequest(t, s, "192.0.2.1", "GET", tc.path, "", header...)
		whole := strings.Contains(got.Body.String(), "10.0.0.1") || strings.Contains(got.Body.String(), "degrade_after")
		if got.Code != tc.want || whole != tc.whole {
			t.Errorf("%s with %q: %d, want %d: %s", tc.path, tc.credential, got.Code, tc.want, got.Body)
		}
	}
}

// TestMonitoringFieldsArePublic checks that names, roles, states, lag and timeline are visible without a credential,
// and that a large LSN loses no precision.
func TestMonitoringFieldsArePublic(t *testing.T) {
	const far = fsm.LSN(1<<62 + 1)
	s, _ := newTestServer(Access{})
	s.cfg.Source = statusSource{st: statusWith(viewtest.Coord1, func(st *view.Status) { st.Self.Report.Replay = far })}
	var n nodeStatus
	require.NoError(t, json.Unmarshal(sendRequest(t, s, "192.0.2.1", http.MethodGet, "/patroni", "").Body.Bytes(),
		&n))
	require.Equal(t, "running", n.State, "/patroni: %+v", n)
	require.Equal(t, "primary", n.Role, "/patroni")
	require.EqualValues(t, 2, n.Timeline, "/patroni")
	require.Equal(t, far, *n.Xlog.Location, "/patroni")
	require.Len(t, n.Replication, 1, "/patroni")
	require.Equal(t, "coord-1", n.Patroni.Name, "/patroni")
	var c cluster
	require.NoError(t, json.Unmarshal(sendRequest(t, s, "192.0.2.1", http.MethodGet, "/cluster", "").Body.Bytes(),
		&c))
	require.Len(t, c.Members, 3, "/cluster: %+v", c)
	require.Equal(t, "leader", c.Members[0].Role, "/cluster")
	require.Equal(t, 16777216.0, c.Members[2].Lag, "/cluster")
	require.EqualValues(t, 2, c.Members[2].Timeline, "/cluster")
}
