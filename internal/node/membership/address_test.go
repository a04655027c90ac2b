package membership

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// answerWith returns an askFunc for which only the given nodes answer.
func answerWith(answers map[fsm.NodeID]Identity) askFunc {
	return func(_ context.Context, id fsm.NodeID, _ string) (Identity, error) {
		if answer, ok := answers[id]; ok {
			return answer, nil
		}
		return Identity{}, errors.New("connection refused")
	}
}

func TestHasTakenAddress(t *testing.T) {
	const local, foreign = "127.0.0.1:5432", "192.0.2.1:5432"
	type answers = map[fsm.NodeID]Identity
	for name, c := range map[string]struct {
		peer, postgres string
		answers        answers
		want           bool
	}{
		"the peer address leads here":      {"b:7400", foreign, answers{"a": {Process: processID}}, true},
		"the peer address leads to a copy": {"b:7400", local, answers{"a": {Process: "copy"}}, false},
		"the peer address leads elsewhere": {"b:7400", local, nil, false},
		"the other node has the address":   {"a:7400", local, answers{"b": {Postgres: local}}, false},
		"the other node is older":          {"a:7400", local, answers{"b": {}}, false},
		"the other node has moved":         {"a:7400", local, answers{"b": {Postgres: "b:5433"}}, true},
		"the other node is gone":           {"a:7400", local, nil, true},
		"this host lacks the address":      {"a:7400", foreign, nil, false},
	} {
		self := fsm.Node{ID: "a", Peer: c.peer, Postgres: c.postgres}
		other := fsm.Node{ID: "b", Peer: "b:7400", Postgres: c.postgres}
		require.Equal(t, c.want, hasTakenAddress(t.Context(), answerWith(c.answers), self, other), name)
	}
}

func TestArbiterMovesWithoutDisplacing(t *testing.T) {
	s := fsm.NewState()
	s.Nodes["a"] = fsm.Node{ID: "a", Name: "a", Group: fsm.NoGroup, Peer: "a:7400"}
	s.Nodes["b"] = fsm.Node{ID: "b", Name: "b", Group: fsm.NoGroup, Peer: "b:7400"}
	s.Nodes["c"] = fsm.Node{ID: "c", Name: "c", Peer: "c:7400", Postgres: "c:5432"}
	move := func(id fsm.NodeID, peer string) []fsm.NodePut {
		self := s.Nodes[id]
		self.Peer = peer
		return planAnnouncement(t.Context(), answerWith(map[fsm.NodeID]Identity{id: {Process: processID}}), s, self)
	}
	require.Equal(t, []fsm.NodeID{"a"}, move("c", "a:7400")[0].Displaces)
	puts := move("a", "c:7400")
	require.Len(t, puts, 1)
	require.Empty(t, puts[0].Displaces)

	puts = move("a", "b:7400")
	require.Len(t, puts, 2)
	require.Empty(t, puts[0].Displaces)
	s.Nodes["a"] = puts[1].Node
	require.Len(t, move("a", "b:7400"), 1, "the former address was given up twice")
	require.Empty(t, s.ListNodesAtAddressOf(move("b", "a:7400")[0].Node), "the other arbiter cannot move")
}
