package node

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestAuditTrail makes calls over real connections to a node whose log level is error.
func TestAuditTrail(t *testing.T) {
	fixture := newPermissionFixture(t)
	const addUser = `{"type":"user_put","body":{"user":{"name":"mallory","role":"admin","token":{"hash":"s3cr3t"}}}}`
	const addRule = `{"type":"parameters_put","body":{"scope":"cluster","base":99,` +
		`"parameters":{"hba":["local all all trust # s3cr3t"]}}}`
	for _, c := range []struct {
		caller, call, body, pattern string
		wantOfTwo                   int
	}{
		{"admin", "admin", addUser, `user=admin address=127.0.0.1:\d+ action=user_put .*mallory.*admin.* result=ok`, 2},
		{"operator", "admin", addUser, `user=operator .* action=user_put .* result=denied`, 1},
		{"arbiter", "admin", addUser, `user="node arbiter" .* action=user_put .* result=denied`, 1},
		{"admin", "keys", `{"do":"hand"}`, `user=admin .* action=keys .*hand.* result=ok`, 2},
		{"db", "keys", `{"do":"stage","secrets":{"name":"s3cr3t"}}`, `user="node db" address=127.*stage`, 2},
		{"admin", "citus_set_password", `{"role":"shop","password":"s3cr3t"}`, `user=admin .*shop`, 2},
		{"admin", "citus_set_password", `{"role":"depot","host":"s3cr3t"}`, `user=admin .*depot`, 2},
		{"admin", "admin", addRule, `user=admin .* detail="pg_hba.conf added trust in cluster: local all all`, 2},
		{"operator", "admin", addRule, `user=operator .*pg_hba.conf`, 0},
		{"admin", "logs", `{}`, `user=admin .* action=logs`, 1},
		{"viewer", "s3cr3t", `{}`, `user=viewer .* action=unknown .* result=denied`, 1},
		{"viewer", "status", `{}`, `action=status`, 0},
		{"db", "keepalive", `{}`, `action=keepalive`, 0},
	} {
		i := slices.IndexFunc(fixture.callers, func(x testCaller) bool { return x.name == c.caller })
		from := fixture.callers[i]
		for range 2 {
			_ = from.client.Call(t.Context(), from.addr, "", c.call, json.RawMessage(c.body), nil)
		}
		log, err := os.ReadFile(fixture.logFile)
		fixture.must(err)
		lines := regexp.MustCompile("level=audit .*"+c.pattern).FindAll(log, -1)
		if len(lines) != c.wantOfTwo || strings.Contains(string(log), "s3cr3t") {
			t.Fatalf("want %d lines with %s, and no secret:\n%s", c.wantOfTwo, c.pattern, log)
		}
	}
}
