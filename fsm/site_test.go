package fsm

import (
	"strings"
	"testing"
)

func TestCheckRejoin(t *testing.T) {
	failedOver := Cluster{Incarnation: 11, Sites: Sites{Active: "b", Failover: SiteFailover{Incarnation: 11}}}
	both := []string{"a1", "b1"}
	for name, tc := range map[string]struct {
		cluster Cluster
		entered uint64
		known   []string
		refusal string
	}{
		"a new host":                     {failedOver, 0, nil, ""},
		"a renewal":                      {failedOver, 11, nil, ""},
		"the old site returns":           {failedOver, 1, both, ""},
		"a host without a list of peers": {failedOver, 1, nil, ""},
		"production joins a drill":       {failedOver, 1, []string{"a1"}, "as for a drill"},
		"a drill joins production":       {Cluster{Incarnation: 1}, 11, both, "would stop this cluster"},
		"two recoveries at one site":     {Cluster{Incarnation: 3}, 2, both, ""},
	} {
		s := NewState()
		s.Cluster = tc.cluster
		s.Nodes = map[NodeID]Node{"a1": {ID: "a1"}, "b1": {ID: "b1", Site: "b"}}
		err := s.CheckRejoin("x", tc.entered, tc.known)
		if (err == nil) != (tc.refusal == "") || err != nil && !strings.Contains(err.Error(), tc.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, tc.refusal)
		}
	}
}
