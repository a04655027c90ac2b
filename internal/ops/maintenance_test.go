package ops

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

// TestCheckNextPrimary uses a group whose primary was the server a before maintenance mode.
func TestCheckNextPrimary(t *testing.T) {
	server := func(name string, state ServerState, lsn fsm.LSN) Server {
		return Server{Node: name, Primary: name == "a", State: state, Timeline: 2, LSN: lsn}
	}
	for _, tc := range []struct {
		name    string
		servers Servers
		to      string
		named   bool
		why     string // empty if the server may become the primary
	}{
		{"nothing happened", Servers{server("a", ServerWritable, 9), server("b", "standby", 9)}, "a", false, ""},
		{"stopped", Servers{server("a", "stopped", 0), server("b", "standby", 9)}, "a", false, ""},
		{
			"its agent is dead",
			Servers{server("a", ServerUnmanaged, 0), server("b", "standby", 9)},
			"a", false,
			"is unreachable",
		},
		{
			"its host is dead",
			Servers{server("a", ServerUnreachable, 0), server("b", "standby", 9)},
			"a", false,
			"is unreachable",
		},
		{
			"another one takes over from a dead host",
			Servers{server("a", ServerUnreachable, 0), server("b", "standby", 9)},
			"b", true, "",
		},
		{
			"another one is chosen, and no agent can stop the first",
			Servers{server("a", ServerUnmanaged, 0), server("b", "standby", 9)},
			"b", true, "at the same time as b",
		},
		{
			"another one is chosen, and the first accepts writes",
			Servers{server("a", ServerWritable, 9), server("b", ServerWritable, 9)},
			"b", true, "a still accepts writes",
		},
		{
			"another one was promoted",
			Servers{server("a", "stopped", 0), server("b", ServerWritable, 9)},
			"a",
			false, "b was promoted manually",
		},
		{
			"another one was promoted, and is chosen",
			Servers{server("a", "stopped", 0), server("b", ServerWritable, 9)},
			"b", true, "",
		},
	} {
		why := ""
		if err := tc.servers.checkNextPrimary(tc.to, tc.named); err != nil {
			why = err.Error()
		}
		if (why == "") != (tc.why == "") || !strings.Contains(why, tc.why) {
			t.Errorf("%s: %q, want %q", tc.name, why, tc.why)
		}
	}
}
