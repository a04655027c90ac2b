package consensus

import (
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// FuzzGossipMeta checks that a node's gossip metadata can change only that node's address, and never the local one.
func FuzzGossipMeta(f *testing.F) {
	ok, err := json.Marshal(nodeMeta{"b", "b:7400"})
	require.NoError(f, err)
	f.Add("b", ok)
	f.Add("a", []byte(`{"id":"a","addr":"evil:1"}`))
	f.Add("b", []byte(`{"id":"a"}`))
	f.Fuzz(func(t *testing.T, name string, data []byte) {
		cfg := Config{ID: "a"}
		n := &Node{cfg: cfg, book: newAddressBook(cfg, fsm.NewState)}
		g := &gossip{n: n}
		g.NotifyUpdate(&memberlist.Node{Name: name, Meta: data})
		for id := range n.book.gossip {
			if id == cfg.ID || string(id) != name {
				t.Fatalf("%q from %s: %v", data, name, n.book.gossip)
			}
		}
	})
}

// FuzzCalls checks that the leader accepts no malformed or reserved proposal, and that every keepalive which can be
// decoded survives a JSON round trip.
func FuzzCalls(f *testing.F) {
	for _, v := range []any{
		lease.Keepalive{
			Node: "a", Instance: "i", Group: 1, Epoch: fsm.Epoch{Inc: 1, N: 2}, Report: fsm.Report{State: "running"},
		},
		ProposeRequest{Data: encode(fsm.Tick{})},
		ProposeRequest{Data: []byte(`{"v":99,"type":"grant","body":{}}`)},
	} {
		b, err := json.Marshal(v)
		require.NoError(f, err)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		var p ProposeRequest
		if json.Unmarshal(body, &p) == nil {
			var env fsm.Envelope
			if checkProposal(p.Data, 1) == nil &&
				(json.Unmarshal(p.Data, &env) != nil || env.Type == fsm.Tick{}.Kind()) {
				t.Fatalf("%q may be proposed", p.Data)
			}
		}
		var k, again lease.Keepalive
		if json.Unmarshal(body, &k) != nil {
			return
		}
		data, err := json.Marshal(k)
		if err != nil {
			return // JSON cannot encode a time after the year 9999.
		}
		err = json.Unmarshal(data, &again)
		require.NoError(t, err)
		require.True(t, cmp.Equal(k, again), "%+v: %+v", k, again)
	})
}
