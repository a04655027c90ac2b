package pgadapter

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager"
)

// TestCheckLogin checks that the condition says what prevents logins to PostgreSQL, and how to fix it.
func TestCheckLogin(t *testing.T) {
	removed := fsm.SocketRemoved.With("/run/socket")
	for _, tc := range []struct {
		name    string
		seen    pgmanager.Observation
		problem *fsm.Condition
		want    string
	}{
		{"healthy", pgmanager.Observation{Running: true, Reachable: true}, nil, ""},
		{
			"starting",
			pgmanager.Observation{Running: true, Reason: "the database system is starting up (57P03)"},
			nil,
			"",
		},
		{
			"refused",
			pgmanager.Observation{
				Running: true, Reason: `role "boss" is not permitted to log in (28000)`, Refused: true,
			},
			nil, "ALTER ROLE boss SUPERUSER LOGIN",
		},
		{
			"no socket",
			pgmanager.Observation{Running: true, Reachable: true},
			&removed,
			"the Unix socket /run/socket was removed",
		},
		{"no server", pgmanager.Observation{}, &removed, ""},
	} {
		p := &AccessKeeper{superuser: "boss"}
		p.problem.Store(tc.problem)
		if got := p.checkLogin(tc.seen).String(); (got == "") != (tc.want == "") ||
			!strings.Contains(got, tc.want) {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}
