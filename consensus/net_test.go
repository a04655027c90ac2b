package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/transport"
)

// TestPreVoteIsOn checks that the transport supports pre-vote. Raft silently disables pre-vote otherwise.
func TestPreVoteIsOn(t *testing.T) {
	var tr raft.Transport = &network{}
	if _, ok := tr.(raft.WithPreVote); !ok {
		t.Error("the transport has no pre-vote")
	}
	if _, ok := tr.(raft.WithClose); !ok {
		t.Error("the transport is not closed by Raft")
	}
}

// TestHeartbeatsUseTheMainLoop checks that heartbeats go through Raft's main goroutine, and not the library's fast
// path.
func TestHeartbeatsUseTheMainLoop(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.open("a", "host-a:7400")
		p.book.setGossipAddr("a", p.addr)
		peers := newStreams(t.Context(), p.mux.Listener(transport.KindRaft), transport.KindRaft, "a", p.book)
		inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: peers, MaxPool: 1,
			Timeout: time.Second, Logger: newLibraryLogger(h.log, "raft", fsm.NewState),
		})
		n := &network{
			NetworkTransport: inner, isStalled: func() bool { return false },
			contacts: newContacts(),
		}
		n.SetHeartbeatHandler(func(raft.RPC) { t.Error("the fast path took a heartbeat") })
		go func() {
			rpc := <-n.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: 1, Success: true}, nil)
		}()
		var resp raft.AppendEntriesResponse
		header := raft.RPCHeader{ProtocolVersion: 3, Addr: []byte("a"), ID: []byte("a")}
		beat := raft.AppendEntriesRequest{RPCHeader: header, Term: 1}
		err := n.AppendEntries("a", "a", &beat, &resp)
		require.NoError(t, err, "heartbeat")
		require.True(t, resp.Success, "heartbeat: %+v", resp)
		require.NoError(t, n.Close())
		require.NoError(t, p.mux.Close())
		require.NoError(t, p.Close())
	})
}

// TestContacts checks that a peer's answer counts only in its own term, and that a refusal resets the match index.
func TestContacts(t *testing.T) {
	runInBubble(t, func(t *testing.T, _ *harness) {
		c := newContacts()
		full := &raft.AppendEntriesRequest{
			Term: 3, PrevLogEntry: 8, Entries: make([]*raft.Log, 2),
			LeaderCommitIndex: 9,
		}
		c.recordAnswer("a", full, &raft.AppendEntriesResponse{Term: 3, Success: true})
		time.Sleep(time.Second)
		if answeredAt, match := c.lastAnswer("a", 3); match != 10 || time.Since(answeredAt) != time.Second {
			t.Errorf("match %d, answered %s ago", match, time.Since(answeredAt))
		}
		if answeredAt, match := c.lastAnswer("a", 4); match != 0 || !answeredAt.IsZero() {
			t.Error("an answer from another term counts")
		}
		c.recordAnswer("a", full, &raft.AppendEntriesResponse{Term: 3})
		if answeredAt, match := c.lastAnswer("a", 3); match != 0 || time.Since(answeredAt) != 0 {
			t.Errorf("after a refusal: match %d, answered %s ago", match, time.Since(answeredAt))
		}
	})
}

// TestGossipFindsNewAddress checks that gossip spreads a node's new address before the Raft log contains it.
func TestGossipFindsNewAddress(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		moved := all[2]
		if l := h.leader(); l == moved {
			moved = all[1]
		}
		h.stop(moved)
		h.open(moved.id, "elsewhere:7500").run()
		h.eventually(20*time.Second, "every node knows the new address", func() bool {
			for _, p := range others(all, moved) {
				if p.book.addr(moved.id) != "elsewhere:7500" {
					return false
				}
			}
			return true
		})
		h.submit(all[0], fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
		h.eventually(10*time.Second, "the node follows at its new address",
			func() bool { return moved.hasToken("after") })
		s := moved.State().Nodes[moved.id]
		if s.Peer == "elsewhere:7500" {
			t.Error("the Raft log has the new address, so the test proves nothing")
		}
		n := s
		n.Peer = "elsewhere:7500"
		h.submit(moved, fsm.NodePut{Node: n}) // The node can propose from its new address.
	})
}

// TestAllNodesChangeAddress restarts all nodes at new addresses. Every address in the Raft log is then wrong, and no
// node knows which peer is at which of the configured addresses.
func TestAllNodesChangeAddress(t *testing.T) {
	for name, tc := range map[string]struct{ contacts, at []string }{
		"all addresses are configured": {
			[]string{"new-a:1", "new-b:1", "new-c:1"}, []string{"new-a:1", "new-b:1", "new-c:1"},
		},
		"only one configured address answers": {
			[]string{"nowhere:1", "new-b:1"}, []string{"new-a:1", "new-b:1", "new-c:1"},
		},
		"the nodes have swapped addresses": {
			[]string{"host-a:7400", "host-b:7400", "host-c:7400"},
			[]string{"host-b:7400", "host-c:7400", "host-a:7400"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, func(t *testing.T, h *harness) {
				all := h.startCluster(0, 1, 2)
				for _, p := range all {
					h.stop(p)
				}
				h.contacts = tc.contacts
				for i, p := range all {
					h.open(p.id, tc.at[i]).run()
				}
				h.submit(all[2], fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
				for _, p := range all {
					h.eventually(30*time.Second, "all have found each other",
						func() bool { return p.hasToken("after") })
				}
			})
		})
	}
}

// TestGossipTracksAddresses checks that gossip adds the address of a running node, and removes the address of a failed
// node.
func TestGossipTracksAddresses(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		gone := others(all, h.leader())[0]
		b := h.leader().book
		knows := func() bool {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.gossip[gone.id] != ""
		}
		h.eventually(30*time.Second, "gossip knows the node", knows)
		h.kill(gone)
		h.eventually(2*time.Minute, "gossip forgets the node", func() bool { return !knows() })
	})
}

// TestLargeClustersDoNotGossip checks that a node that starts in a large cluster promptly refuses gossip connections.
func TestLargeClustersDoNotGossip(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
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
		require.NoError(t, err)
		_, err = c.Read(make([]byte, 1))
		require.Error(t, err)
		require.LessOrEqual(t, time.Since(began), time.Second)
		_ = c.Close()
	})
}

// TestReturningVoterCountsPromptly checks that the length of a voter's absence does not delay its replication.
func TestReturningVoterCountsPromptly(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		voter := others(all, l)[0]
		for i := range 4 {
			token := fmt.Sprint("missed", i)
			h.kill(voter)
			h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: token, Uses: 1}})
			time.Sleep(time.Duration(30+3*i) * time.Second)
			h.restart(voter)
			h.eventually(2*time.Second, "the voter has the whole log", func() bool {
				_, match := l.net.contacts.lastAnswer(voter.id, l.term.Load().number)
				return match >= l.State().Index
			})
		}
	})
}

// TestTransfersToLostVoterBlockNoCommand checks that the resending of entries does not keep a transfer in progress.
func TestTransfersToLostVoterBlockNoCommand(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		lost := others(all, l)[0]
		h.kill(lost)
		for i := range 3 {
			h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: fmt.Sprint("t", i), Uses: 1}})
			l.tryTransfer(l.term.Load().transferTo(lost.id))
		}
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
	})
}
