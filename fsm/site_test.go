package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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

func TestUndoElectsTheLastPrimary(t *testing.T) {
	for supersededBy, want := range map[uint64]NodeID{0: "", 2: "", 1 + SiteIncarnationStep: "a1"} {
		s := NewState()
		s.Cluster = Cluster{ID: "c", Incarnation: 1, ActiveProtocol: Protocol}
		s.Cluster.Superseded.Incarnation = supersededBy
		s.Nodes = map[NodeID]Node{"a1": {ID: "a1"}, "b1": {ID: "b1", Site: "b"}}
		s.Groups[0] = Group{LastHolder: "a1"}
		data, err := Encode(Recovered{Incarnation: 20}, "", time.Unix(1e9, 0))
		next, res := Apply(s, 1, data)
		var got NodeID
		if op := next.Groups[0].Op; op != nil {
			got = op.To
		}
		require.NoError(t, err, "superseded by %d", supersededBy)
		require.True(t, res.OK, "superseded by %d: %+v", supersededBy, res)
		require.Equal(t, want, got, "superseded by %d", supersededBy)
	}
}
