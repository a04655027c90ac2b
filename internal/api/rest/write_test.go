package rest

import (
	"net/http"
	"strings"
	"testing"
)

// TestBadWritesChangeNothing checks that an invalid write request gets a response that explains the error, and has no
// effect.
func TestBadWritesChangeNothing(t *testing.T) {
	const form, plain = "application/x-www-form-urlencoded", "text/plain"
	for _, tc := range []struct {
		name, request, body string
		header              []string
		want                int
		wantText            string
	}{
		{"an empty object", "POST /switchover", `{}`, nil, 400, "specific leader"},
		{"null", "POST /switchover", `null`, nil, 400, "specific leader"},
		{"empty names", "POST /switchover", `{"leader":"","candidate":""}`, nil, 400, "specific leader"},
		{"a mistyped key", "POST /switchover", `{"leader":"coord-1","candidat_":"coord-2"}`, nil, 400, `"candidat_"`},
		{"a number for a name", "POST /switchover", `{"leader":7}`, nil, 400, "leader"},
		{"a list for a name", "POST /switchover", `{"leader":["coord-1"]}`, nil, 400, "leader"},
		{"a list", "POST /switchover", `[]`, nil, 400, "array"},
		{"a string", "POST /switchover", `"coord-1"`, nil, 400, "string"},
		{"half an object", "POST /switchover", `{"leader":"coord-1"`, nil, 400, "unexpected EOF"},
		{"two objects", "POST /switchover", `{"leader":"coord-1"}{}`, nil, 400, "more than one"},
		{"no JSON", "POST /switchover", `leader=coord-1`, []string{"Content-Type", form}, 400, "invalid character"},
		{"too large", "POST /switchover", `{"leader":"` + strings.Repeat("x", maxBody) + `"}`, nil, 413, "16384 bytes"},
		{"deeply nested", "POST /switchover", strings.Repeat("[", 12_000), nil, 400, "depth"},
		{
			"text/plain",
			"POST /switchover", `{"leader":"coord-1"}`,
			[]string{"Content-Type", plain},
			415, "application/json",
		},
		{
			"multipart",
			"POST /switchover", `{"leader":"coord-1"}`,
			[]string{"Content-Type", "multipart/form-data; boundary=x"},
			415, "application/json",
		},
		{
			"a malformed content type",
			"POST /switchover", `{"leader":"coord-1"}`,
			[]string{"Content-Type", "/;;"},
			415, "application/json",
		},
		{
			"a cross-site request",
			"POST /switchover", `{"leader":"coord-1"}`,
			[]string{"Content-Type", form, "Sec-Fetch-Site", "cross-site"},
			403, "cross-origin",
		},
		{
			"a cross-site request from an older browser",
			"POST /switchover", `{"leader":"coord-1"}`,
			[]string{"Origin", "https://mallory.example"},
			403,
			"cross-origin",
		},
		{"another method", "PUT /switchover", `{"leader":"coord-1"}`, nil, 405, "PUT is not allowed"},
		{"an unknown key", "POST /failover", `{"candidate":"coord-2","trust":true}`, nil, 400, `"trust"`},
		{"an unsupported method", "DELETE /failover", ``, nil, 405, "DELETE is not allowed"},

		{"no setting", "PATCH /config", `{}`, nil, 400, "no setting"},
		{"no body", "PATCH /config", ``, nil, 411, "a JSON document"},
		{"an empty document", "PUT /config", `{}`, nil, 400, "no setting"},
		{"an unknown setting", "PATCH /config", `{"tttl":"6s"}`, nil, 400, "unknown setting"},
		{"an unknown Matriarch setting", "PATCH /config", `{"matriarch":{"tttl":"6s"}}`, nil, 400, "unknown setting"},
		{"null for an unknown setting", "PATCH /config", `{"matriarch":{"tttl":null}}`, nil, 400, "matriarch.tttl"},
		{
			"a list for a setting",
			"PATCH /config", `{"matriarch":{"databases":["a","b"]}}`, nil, 400, "databases must be a string",
		},
		{"an object for a setting", "PATCH /config", `{"ttl":{"a":1}}`, nil, 400, "ttl must be a string"},
		{"a number without a unit", "PATCH /config", `{"matriarch":{"degrade_after":6}}`, nil, 400, "degrade_after"},
		{"a string for a boolean", "PATCH /config", `{"pause":"maybe"}`, nil, 400, "pause"},
		{"an unknown mode", "PATCH /config", `{"synchronous_mode":"perhaps"}`, nil, 400, "synchronous_mode"},
		{"out of range", "PATCH /config", `{"ttl":1}`, nil, 400, "4s"},
		{"one valid and one invalid value", "PATCH /config", `{"pause":true,"ttl":"never"}`, nil, 400, "ttl"},
		{"too many synchronous standbys", "PATCH /config", `{"synchronous_node_count":65}`, nil, 400, "1 to 64"},
		{
			"an unknown parameter",
			"PATCH /config", `{"pause":true,"postgresql":{"parameters":{"no_such":1}}}`, nil, 400, "no such parameter",
		},
		{"a mistyped section", "PATCH /config", `{"postgresql":{"parametres":{}}}`, nil, 400, "parametres"},
		{"a line for a list", "PATCH /config", `{"postgresql":{"pg_hba":"host all"}}`, nil, 400, "pg_hba"},
		{
			"a slot with a bad name",
			"PATCH /config", `{"pause":true,"slots":{"X Y":{"type":"physical"}}}`, nil, 400, "X Y",
		},
		{
			"a slot of an unknown kind",
			"PATCH /config", `{"slots":{"x":{"cluster_type":"standby"}}}`, nil, 400, "cluster_type",
		},

		{"invalid JSON", "POST /restart", `}`, nil, 400, "invalid character"},
		{"an unexpected key", "POST /reload", `{"all":true}`, nil, 400, `"all"`},
		{"a string for a boolean", "POST /reinitialize", `{"force":"yes"}`, nil, 400, "force"},
		{"too large", "POST /reinitialize", strings.Repeat(" ", maxBody+1), nil, 413, "16384 bytes"},

		{"a write to a health check", "POST /primary", `{}`, nil, 405, "POST is not allowed"},
		{"a write to an unknown path", "POST /nowhere", `{}`, nil, 405, "POST is not allowed"},
		{
			"a join token for a credential",
			"POST /reinitialize", ``,
			[]string{"Authorization", "Bearer mt1.AAAA"},
			401, "bearer token",
		},
	} {
		t.Run(tc.request+" "+tc.name, func(t *testing.T) {
			s, w := newTestServer(Access{Writes: true})
			method, path, _ := strings.Cut(tc.request, " ")
			got := sendRequest(t, s, "192.0.2.1", method, path, tc.body,
				append([]string{"Authorization", basicAdmin}, tc.header...)...)
			if !strings.Contains(strings.ReplaceAll(got.Body.String(), `\"`, `"`), tc.wantText) {
				t.Errorf("%s, want %q", got.Body, tc.wantText)
			}
			if got.Code != tc.want || got.Code == http.StatusMethodNotAllowed && got.Header().Get("Allow") == "" {
				t.Errorf("%d, want %d: %s", got.Code, tc.want, got.Body)
			}
			if len(w.commands) > 0 || w.localActions > 0 {
				t.Errorf("a refused request has caused commands %v and %d calls", w.commands, w.localActions)
			}
		})
	}
}

// TestAllowHeaderListsSupportedMethods checks that a client that uses the wrong HTTP method learns the supported
// methods.
func TestAllowHeaderListsSupportedMethods(t *testing.T) {
	s, _ := newTestServer(Access{Writes: true})
	for request, want := range map[string]string{
		"PUT /switchover": "DELETE, GET, HEAD, OPTIONS, POST", "POST /config": "GET, HEAD, OPTIONS, PATCH, PUT",
		"POST /cluster": "GET, HEAD, OPTIONS",
	} {
		method, path, _ := strings.Cut(request, " ")
		if got := sendRequest(t, s, "192.0.2.1", method, path, "").Header().Get("Allow"); got != want {
			t.Errorf("%s: %q, want %q", request, got, want)
		}
	}
}

// TestAcceptedContentTypes checks that a JSON body is accepted with the Content-Type of 'curl -d', with that of
// Patroni's client, and without any.
func TestAcceptedContentTypes(t *testing.T) {
	for _, kind := range []string{
		"", "application/json", "application/json; charset=utf-8", "application/x-www-form-urlencoded",
	} {
		s, w := newTestServer(Access{Writes: true})
		header := []string{"Authorization", basicAdmin}
		if kind != "" {
			header = append(header, "Content-Type", kind)
		}
		got := sendRequest(t, s, "192.0.2.1", "POST", "/switchover", `{"leader":"coord-1"}`, header...)
		if got.Code != http.StatusOK || len(w.commands) != 1 {
			t.Errorf("%q: %d %s", kind, got.Code, got.Body)
		}
	}
}
