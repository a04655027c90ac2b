package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/transport"
)

// Pre-vote is a property of the transport's concrete type: lost, it is lost silently.
func TestPreVoteIsOn(t *testing.T) {
	var tr raft.Transport = &network{}
	if _, ok := tr.(raft.WithPreVote); !ok {
		t.Error("the transport has no pre-vote")
	}
	if _, ok := tr.(raft.WithClose); !ok {
		t.Error("the transport is not closed by Raft")
	}
}

// H1: heartbeats go through Raft's main goroutine; the fast path that the library installs is not installed.
func TestHeartbeatsTakeTheMainLoop(t *testing.T) {
	bubble(t, func(t *testing.T, h *harness) {
		p := h.open("a", "host-a:7400")
		p.book.setGossipAddr("a", p.addr)
		peers := newStreams(t.Context(), p.mux.Listener(transport.KindRaft), transport.KindRaft, "a", p.book)
		inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: peers, MaxPool: 1, Timeout: time.Second, Logger: newLibraryLogger(h.log, "raft")})
		n := &network{NetworkTransport: inner, writes: &writeTimer{}, writeTimeout: time.Second, contacts: newContacts()}
		n.SetHeartbeatHandler(func(raft.RPC) { t.Error("the fast path took a heartbeat") })
		go func() {
			rpc := <-n.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: 1, Success: true}, nil)
		}()
		var resp raft.AppendEntriesResponse
		beat := raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, Addr: []byte("a"), ID: []byte("a")}, Term: 1}
		if err := n.AppendEntries("a", "a", &beat, &resp); err != nil || !resp.Success {
			t.Errorf("heartbeat: %+v, %v", resp, err)
		}
		if err := n.Close(); err != nil {
			t.Error(err)
		}
		if err := p.mux.Close(); err != nil {
			t.Error(err)
		}
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
}

// What a peer answered counts in its term only, and a refusal takes back how far its log agrees.
func TestContacts(t *testing.T) {
	bubble(t, func(t *testing.T, _ *harness) {
		c := newContacts()
		full := &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 8, Entries: make([]*raft.Log, 2), LeaderCommitIndex: 9}
		c.recordAnswer("a", full, &raft.AppendEntriesResponse{Term: 3, Success: true})
		time.Sleep(time.Second)
		if heard, match := c.lastAnswer("a", 3); match != 10 || time.Since(heard) != time.Second {
			t.Errorf("match %d, heard %s ago", match, time.Since(heard))
		}
		if heard, match := c.lastAnswer("a", 4); match != 0 || !heard.IsZero() {
			t.Error("knowledge of another term")
		}
		c.recordAnswer("a", full, &raft.AppendEntriesResponse{Term: 3})
		if heard, match := c.lastAnswer("a", 3); match != 0 || time.Since(heard) != 0 {
			t.Errorf("after a refusal: match %d, heard %s ago", match, time.Since(heard))
		}
	})
}

// A node that comes back elsewhere is found by what it says itself, before any entry of the log says so.
func TestGossipFindsNewAddress(t *testing.T) {
	bubble(t, func(t *testing.T, h *harness) {
		all := h.cluster(0, 1, 2)
		moved := all[2]
		if l := h.leader(); l == moved {
			moved = all[1]
		}
		h.stop(moved)
		h.open(moved.id, "elsewhere:7500").run()
		h.eventually(20*time.Second, "everybody knows the new address", func() bool {
			for _, p := range others(all, moved) {
				if p.book.addr(moved.id) != "elsewhere:7500" {
					return false
				}
			}
			return true
		})
		h.submit(all[0], fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
		h.eventually(10*time.Second, "it follows at its new address", func() bool { _, ok := moved.State().Tokens["after"]; return ok })
		s := moved.State().Nodes[moved.id]
		if s.Peer == "elsewhere:7500" {
			t.Error("the log told the address: the test shows nothing")
		}
		n := s
		n.Peer = "elsewhere:7500"
		h.submit(moved, fsm.NodePut{Node: n}) // which works from there
	})
}

// After a start of all nodes at new addresses every address in the log is wrong, and who lives at the configured ones is not known.
func TestAllMoved(t *testing.T) {
	for name, tc := range map[string]struct{ contacts, at []string }{
		"each lists all":              {[]string{"new-a:1", "new-b:1", "new-c:1"}, []string{"new-a:1", "new-b:1", "new-c:1"}},
		"one of them lives":           {[]string{"nowhere:1", "new-b:1"}, []string{"new-a:1", "new-b:1", "new-c:1"}},
		"they have changed addresses": {[]string{"host-a:7400", "host-b:7400", "host-c:7400"}, []string{"host-b:7400", "host-c:7400", "host-a:7400"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, h *harness) {
				all := h.cluster(0, 1, 2)
				for _, p := range all {
					h.stop(p)
				}
				h.moved = tc.contacts
				for i, p := range all {
					h.open(p.id, tc.at[i]).run()
				}
				h.submit(all[2], fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
				for _, p := range all {
					h.eventually(30*time.Second, "all have found each other", func() bool { _, ok := p.State().Tokens["after"]; return ok })
				}
			})
		})
	}
}

// Gossip's hints: who came, who went.
func TestGossipHints(t *testing.T) {
	bubble(t, func(t *testing.T, h *harness) {
		all := h.cluster(0, 1, 2)
		gone := others(all, h.leader())[0]
		b := h.leader().book
		knows := func() bool {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.gossip[gone.id] != ""
		}
		h.eventually(30*time.Second, "gossip knows it", knows)
		h.kill(gone)
		h.eventually(2*time.Minute, "gossip misses it", func() bool { return !knows() })
	})
}

// A node that starts in a large cluster does not gossip, and keeps nobody waiting who does.
func TestLargeClustersDoNotGossip(t *testing.T) {
	bubble(t, func(t *testing.T, h *harness) {
		a, b := h.open("a", "host-a:7400"), h.open("b", "host-b:7400")
		many := fsm.NewState()
		for i := range maxGossipNodes {
			id := fsm.NodeID(fmt.Sprint("n", i))
			many.Nodes[id] = fsm.Node{ID: id, Peer: string(id) + ":7400"}
		}
		a.book.addSeeds(many)
		a.run()
		b.run()
		synctest.Wait()
		began := time.Now()
		c, err := b.book.dialer.Dial(t.Context(), transport.KindGossip, a.addr, "a")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1)); err == nil || time.Since(began) > time.Second {
			t.Errorf("refused after %s: %v", time.Since(began), err)
		}
		_ = c.Close()
	})
}
