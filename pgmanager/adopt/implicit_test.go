package adopt

import "testing"

func TestSSLModeIsNotLowered(t *testing.T) {
	const name = "citus.node_conninfo"
	for _, tc := range []struct {
		ssl        string
		configured map[string]string
		want       string
	}{
		{"on", nil, "sslmode='require'"},
		{"off", nil, ""},
		{"on", map[string]string{name: "sslmode=verify-ca gsslib=gssapi"}, "sslmode='verify-ca'"},
	} {
		kept := map[string]string{}
		keepSSLMode(kept, map[string]string{"ssl": tc.ssl}, tc.configured)
		if kept[name] != tc.want {
			t.Errorf("%+v: got %q", tc, kept[name])
		}
	}
}
