package fsm

import (
	"testing"
	"time"
)

// TestStateChanged checks that every accepted command counts as a change, except for a Tick that reports only progress.
func TestStateChanged(t *testing.T) {
	s := NewState()
	for _, c := range leaseExpired {
		next, res := applyAll(t, s, c)
		if !res.OK || !StateChanged(s, next) {
			t.Errorf("%s: %+v, changed %v", c.Kind(), res, StateChanged(s, next))
		}
		s = next
	}
	report := Report{State: "streaming", Role: "standby", Timeline: 2, Receive: 100, Replay: 90, Rule: "R310"}
	s, _ = applyAll(t, s, Tick{Reports: map[NodeID]Report{"b": report}})
	tickWith := func(f func(*Report)) Tick {
		r := report
		f(&r)
		return Tick{Reports: map[NodeID]Report{"b": r}}
	}
	tests := []struct {
		name string
		cmd  Command
		want bool
	}{
		{"empty tick", Tick{}, false},
		{"positions", tickWith(func(r *Report) { r.Receive, r.Replay = 200, 190 }), false},
		{"another rule", tickWith(func(r *Report) { r.Rule = "R320" }), true},
		{"another state", tickWith(func(r *Report) { r.State = "running" }), true},
		{"refused", Expire{0, ep(1)}, false},
		{"token", TokenPut{Token{ID: "t2", Uses: 1}}, true},
		{"token expiry", TokenPut{Token{ID: "t", Expires: testTime.Add(time.Hour)}}, true},
		{
			"settings",
			SettingsPut{Settings: with(s.Cluster.Settings, func(c *Settings) { c.Databases = []string{"x"} })},
			true,
		},
		{"refused protocol change", ProtocolSet{Version: Protocol + 1}, false},
		{"version", NodePut{Node: with(s.Nodes["b"], func(n *Node) { n.Protocol++ })}, true},
		{"tags", NodePut{Node: with(s.Nodes["b"], func(n *Node) { n.Tags.User = map[string]string{"a": "b"} })}, true},
		{"removed", NodeRemove{Node: "w"}, true},
	}
	for _, tt := range tests {
		next, res := applyAll(t, s, tt.cmd)
		if got := StateChanged(s, next); got != tt.want {
			t.Errorf("%s: changed %v, want %v (%+v)", tt.name, got, tt.want, res)
		}
	}
}
