package consensus

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

func TestSinceKeepaliveOfFormerLeader(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		former := h.leader()
		h.kill(former)
		next := h.leader()
		term := next.term.Load()
		beforeTerm := func(p *peer) time.Duration {
			ago, _ := Leadership{Term: term.number, t: term}.SinceKeepalive(p.id)
			return ago - time.Since(term.ready)
		}
		got, other := beforeTerm(former), beforeTerm(others(all, former, next)[0])
		if got < 500*time.Millisecond || other != 0 {
			t.Errorf("before this term the former leader was silent for %s, another node for %s", got, other)
		}
		h.restart(former)
		h.eventually(time.Minute, "the former leader answers again", func() bool { return beforeTerm(former) == 0 })
	})
}

func TestOnlyFirstLeaderRecordsColdStart(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		h.grant(all[0], 0, "i")
		for _, p := range all {
			h.kill(p)
		}
		for _, p := range all {
			h.restart(p)
		}
		first := h.leader()
		recorded := first.State().Groups[0].ColdStartAt
		if recorded.IsZero() {
			t.Fatal("the first leader has not recorded the cold start")
		}
		h.kill(first)
		if got := h.leader().State().Groups[0].ColdStartAt; !got.Equal(recorded) {
			t.Errorf("the second leader has the cold start at %s, want %s", got, recorded)
		}
	})
}

// TestRestartOfFollowersIsNoColdStart has a standby site, with which a cold start makes all groups wait for that site.
func TestRestartOfFollowersIsNoColdStart(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0)
		first := h.leader()
		remote := node("remote", "host-remote:7400", 0)
		remote.Site = "b"
		h.submit(first, fsm.Join{Token: "tok", Node: remote})
		recorded := first.State().Groups[0].ColdStartAt
		for _, p := range others(all, first) {
			h.kill(p)
			h.restart(p)
			h.eventually(10*time.Second, "the leader answers", func() bool {
				_, err := p.sendKeepalive(0, "i", fsm.Epoch{})
				return err == nil && p.hasKnownLeader.Load()
			})
		}
		h.kill(first)
		if got := h.leader().State().Groups[0].ColdStartAt; !got.Equal(recorded) {
			t.Errorf("the second leader has the cold start at %s, want %s", got, recorded)
		}
	})
}

func TestElectionAbortsPendingKeepalive(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		p := others(all, l)[0]
		// opens the connection
		_, err := p.sendKeepalive(0, "i", fsm.Epoch{})
		require.NoError(t, err)
		h.fake.Isolate(l.addr)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err = p.Keepalive(ctx, lease.Keepalive{Node: p.id})
		require.Error(t, err, "the keepalive waited for the lost leader")
		require.NoError(t, ctx.Err())
	})
}

// TestOpenPrimariesNeedNoEntry checks that the first keepalives which a leader gets from running primaries need no
// log entry. With one entry each, the number of messages would grow with the square of the cluster's size.
func TestOpenPrimariesNeedNoEntry(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		for i, p := range all {
			g := fsm.GroupID(i)
			e := h.grant(p, g, "i")
			h.submit(l, fsm.Promoted{Group: g, Epoch: e, Timeline: 2, Parent: 1, Fork: 1})
			h.submit(l, fsm.SyncConfirm{Group: g, Epoch: e})
		}
		time.Sleep(time.Second)
		s := l.State()
		var wg sync.WaitGroup
		for id, g := range s.Groups {
			wg.Go(func() {
				k := lease.Keepalive{Node: g.Lease.Holder, Instance: "i", Group: id, Epoch: g.Epoch}
				if a, err := l.Keepalive(t.Context(), k); !a.Held {
					t.Errorf("group %d: %+v, %v", id, a, err)
				}
			})
		}
		wg.Wait()
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, s.Index, l.State().Index)
	})
}

func TestSlowNodeKeepsItsOneConnection(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0)
		l, slow := all[0], all[1]
		for i := 0; !l.State().IsLarge(); i++ {
			token := fmt.Sprint("absent", i)
			h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: token, Uses: 1}})
			h.submit(l, fsm.Join{Node: node(fsm.NodeID(token), token+":7400", fsm.GroupID(i+1)), Token: token})
		}
		time.Sleep(2 * time.Second)
		// The delay exceeds both the timeout for a voter and the timeout for a new handshake.
		h.fake.SetDelay(slow.addr, l.addr, 3*time.Second)
		for range 3 {
			req := &raft.AppendEntriesRequest{ProtocolVersion: raft.ProtocolVersionMax}
			var resp raft.AppendEntriesResponse
			require.NoError(t, l.net.AppendEntries(raft.ServerID(slow.id), raft.ServerAddress(slow.id), req, &resp))
		}
	})
}

func TestNoTransferDuringLeaseExpiryOrSwitchover(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.leaderAvoid = true
		all := h.startCluster(0, 1, 2)
		time.Sleep(time.Minute)
		l := h.leader()
		hold := func(p *peer) (stop func()) {
			g := l.State().Nodes[p.id].Group
			return p.startKeepalives(g, "i", h.grant(p, g, "i"))
		}
		defer hold(l)()
		silence := hold(others(all, l)[0])
		time.Sleep(leaseSettle - 2*time.Second)
		silence()
		time.Sleep(6 * time.Second)
		if h.leader() != l {
			t.Fatal("leadership moved while a lease was running out")
		}
		op := &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote}
		if l.term.Load().isSafeToTransfer(&fsm.State{Groups: map[fsm.GroupID]fsm.Group{1: {Op: op}}}) {
			t.Error("leadership may move during a switchover")
		}
	})
}

// TestNoTransferFromRebootedHolder checks that keepalives from another sentinel do not make a lease count as renewed. A
// new leader would start the wait for that lease again.
func TestNoTransferFromRebootedHolder(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.leaderAvoid, h.ttl = true, 2*leaseSettle
		h.startCluster(0, 1, 2)
		time.Sleep(time.Minute)
		l := h.leader()
		g := l.State().Nodes[l.id].Group
		h.grant(l, g, "old-1")
		defer l.startKeepalives(g, "new-1", fsm.Epoch{})()
		time.Sleep(h.ttl + time.Second)
		if h.leader() != l || l.State().Groups[g].HasHolder() {
			t.Error("leadership moved, or the lease has not expired")
		}
	})
}

func TestPinPostponesTransfer(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.leaderAvoid = true
		h.startCluster(0, 1, 2)
		old := h.leader()
		term := old.term.Load()
		l := Leadership{Term: term.number, t: term}
		if !l.Pin() {
			t.Fatal("the leader cannot pin its leadership")
		}
		g := old.State().Nodes[old.id].Group
		defer old.startKeepalives(g, "i", h.grant(old, g, "i"))()
		time.Sleep(2 * leaseSettle)
		if !old.isLeading() {
			t.Error("a pinned leadership has moved")
		}
		l.Unpin()
		h.eventually(leaseSettle, "the leadership moves", func() bool { return !old.isLeading() })
		if l.Pin() {
			t.Error("a former leader has pinned its leadership")
		}
	})
}
