package agent

import (
	"fmt"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestCallbackTracker checks that each change of the server causes one callback, in order.
func TestCallbackTracker(t *testing.T) {
	up := func(pid int, role fsm.ServerRole) serverState {
		return serverState{postmaster: pid, role: role, revision: 1}
	}
	down, restart := serverState{}, serverState{isRestarting: true}
	revision := func(g serverState, r uint64) serverState { g.revision = r; return g }
	set := func(c decide.Conf) serverState {
		return revision(up(7, "standby"), callbackRevision(decide.View{Revision: 3, Conf: c}))
	}
	for _, tt := range []struct {
		name     string
		reloaded bool
		states   []serverState
		want     string
	}{
		{
			"the agent restarts while the server is running", false,
			[]serverState{up(7, ""), up(7, "primary"), up(7, "primary")},
			"",
		},
		{
			"the agent restarts to reload its configuration", true,
			[]serverState{up(7, ""), up(7, "primary"), up(7, "primary")},
			"on_reload primary",
		},
		{
			"first start, and a promotion", false,
			[]serverState{down, up(7, ""), up(7, "standby"), up(7, ""), up(7, "primary")},
			"on_start standby, on_role_change primary",
		},
		{
			"a switchover", false,
			[]serverState{up(7, "primary"), down, up(8, ""), up(8, "standby")},
			"on_stop primary, on_role_change standby",
		},
		{
			"a restart", false,
			[]serverState{up(7, "primary"), restart, restart, up(8, ""), up(8, "primary")},
			"on_restart primary",
		},
		{
			"a restart that another node's promotion ends", false,
			[]serverState{up(7, "primary"), restart, down, up(8, "standby")},
			"on_role_change standby",
		},
		{
			"a crash between two observations", false,
			[]serverState{up(7, "standby"), up(8, ""), up(8, "standby")},
			"on_stop standby, on_start standby",
		},
		{
			"another failed start", false,
			[]serverState{up(7, "standby"), down, up(8, ""), down, up(9, "standby")},
			"on_stop standby, on_start standby",
		},
		{
			"new parameters", false,
			[]serverState{
				up(7, "standby"), revision(up(7, "standby"), 0), revision(up(7, "standby"), 2),
				revision(up(7, "standby"), 2),
			},
			"on_reload standby",
		},
		{
			"seen between its start and its first configuration", false,
			[]serverState{
				down, set(decide.Conf{Phase: decide.Closed}),
				set(decide.Conf{Phase: decide.Closed, Access: "a", Revision: 3}),
			},
			"on_start standby",
		},
		{
			"new parameters through a restart", false,
			[]serverState{up(7, "standby"), restart, revision(up(8, "standby"), 2)},
			"on_restart standby",
		},
	} {
		c, got := callbackTracker{afterReload: tt.reloaded}, []string{}
		for _, g := range tt.states {
			for _, due := range c.update(g) {
				got = append(got, fmt.Sprintf("%s %s", due.name, due.role))
			}
		}
		if s := strings.Join(got, ", "); s != tt.want {
			t.Errorf("%s: got callbacks %q, want %q", tt.name, s, tt.want)
		}
	}
}
