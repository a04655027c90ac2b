package consensus

import (
	"bytes"
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestMessagesToNonVotersAreThrottled checks that an idle leader contacts a non-voter rarely, but sends it changes
// immediately. After its promotion to voter, the node gets regular heartbeats.
func TestMessagesToNonVotersAreThrottled(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2, 3, 4, 5)
		l := h.leader()
		var spare, voter *peer
		for _, p := range others(all, l) {
			if l.Status().Suffrage[p.id] == "voter" {
				voter = p
			} else {
				spare = p
			}
		}
		defer voter.startKeepalives(voter.State().Nodes[voter.id].Group, "i", fsm.Epoch{})()
		time.Sleep(3 * time.Second)
		silence := func(p *peer) (most time.Duration) {
			for range 300 {
				time.Sleep(10 * time.Millisecond)
				most = max(most, p.Status().LastContact)
			}
			return most
		}
		v, s := silence(voter), silence(spare)
		require.LessOrEqual(t, v, 200*time.Millisecond)
		require.GreaterOrEqual(t, s, 800*time.Millisecond)
		require.LessOrEqual(t, s, 1200*time.Millisecond)
		res := h.submit(l, fsm.GroupSet{Group: 5, Values: fsm.SettingValues{"mode": "on"}})
		h.eventually(100*time.Millisecond, "the non-voter gets a change immediately",
			func() bool { return spare.State().Index >= res.Index })
		h.kill(l)
		next := h.leader()
		h.eventually(3*time.Second, "the non-voter finds the new leader",
			func() bool { return spare.leader() == next.id })
		h.eventually(2*time.Minute, "the non-voter becomes a voter",
			func() bool { return next.Status().Suffrage[spare.id] == "voter" })
		time.Sleep(2 * time.Second)
		if got := spare.raft.Load().ReloadableConfig().HeartbeatTimeout; got != 500*time.Millisecond ||
			silence(spare) > 200*time.Millisecond {
			t.Errorf("the new voter gets too few heartbeats, or has the wrong heartbeat timeout %s", got)
		}
	})
}

// TestDeadVoterIsReplacedAddFirst checks that an unreachable voter is demoted only after its replacement has a vote.
func TestDeadVoterIsReplacedAddFirst(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2, 2)
		l := h.leader()
		suffrage := func(p *peer) fsm.Suffrage { return l.Status().Suffrage[p.id] }
		var dead, spare *peer
		for _, p := range others(all, l) {
			if suffrage(p) == "voter" {
				dead = p
			} else {
				spare = p
			}
		}
		h.kill(dead)
		died := time.Now()
		most := 0
		h.eventually(2*time.Minute, "the spare has a vote", func() bool {
			most = max(most, h.countVoters(l))
			return suffrage(spare) == "voter"
		})
		if took := time.Since(died); took < 59*time.Second || took > 70*time.Second {
			t.Errorf("replaced after %s, the setting is a minute", took)
		}
		h.eventually(10*time.Second, "the dead node has no vote", func() bool {
			most = max(most, h.countVoters(l))
			return suffrage(dead) == "nonvoter"
		})
		if most != 4 {
			t.Errorf("at most %d voters at a time, want 4: the replacement comes first", most)
		}
		h.restart(dead)
		time.Sleep(20 * time.Second)
		require.True(t, h.leader() == l, "the voters or the leader changed when the dead node returned")
		require.EqualValues(t, "nonvoter", suffrage(dead))
		require.Equal(t, 3, h.countVoters(l))
	})
}

func TestNoGroupHasAMajority(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0, 1, 1, 2, 2)
		h.eventually(30*time.Second, "five voters, at most two of a group", func() bool {
			l := h.leader()
			count := map[fsm.GroupID]int{}
			for _, p := range all {
				if l.Status().Suffrage[p.id] == "voter" {
					count[l.State().Nodes[p.id].Group]++
				}
			}
			return h.countVoters(l) == 5 && max(count[0], count[1], count[2]) <= 2
		})
	})
}

// TestRemovedLeaderLeaves checks that a removed leader transfers leadership, and that its successor removes it from
// Raft.
func TestRemovedLeaderLeaves(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		old := h.leader()
		h.submit(old, fsm.NodeRemove{Node: old.id})
		h.eventually(30*time.Second, "another leader has removed the old leader", func() bool {
			l := h.leader()
			_, in := l.Status().Suffrage[old.id]
			return l != old && !in
		})
		if n := h.countVoters(others(all, old)[0]); n > 2 {
			t.Errorf("%d voters", n)
		}
		h.eventually(10*time.Second, "the old leader learns that it was removed", func() bool {
			a, err := old.sendKeepalive(0, "i", fsm.Epoch{})
			return err == nil && a.Removed
		})
	})
}

// TestLeaderAvoidsLeases checks that leadership moves away from a lease holder, but not within 10 s of a lease change,
// and that it stays on a node without a lease.
func TestLeaderAvoidsLeases(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.leaderAvoid = true
		h.startCluster(0, 1, 2)
		time.Sleep(time.Minute)
		old := h.leader()
		g := old.State().Nodes[old.id].Group
		e := h.grant(old, g, "i")
		defer old.startKeepalives(g, "i", e)()
		granted := time.Now()
		h.eventually(time.Minute, "another leader", func() bool { return old.term.Load() == nil })
		if took := time.Since(granted); took < leaseSettle || took > 2*leaseSettle {
			t.Errorf("leadership moved %s after the grant", took)
		}
		now := h.leader()
		time.Sleep(2 * time.Minute)
		if h.leader() != now {
			t.Error("leadership moved again without a reason")
		}
		if !now.State().Groups[g].HasHolder() {
			t.Error("the lease was lost during the transfer")
		}
	})
}

// TestArbiterTransfersLeadership lets the arbiter win an election, because only the arbiter has the newest log. It must
// transfer leadership to a database node within seconds, and no entry may be lost.
func TestArbiterTransfersLeadership(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, fsm.NoGroup)
		arbiter := all[2]
		arbiterTerm := func() uint64 { return arbiter.raft.Load().CurrentTerm() }
		for range 5 {
			l := h.leader()
			if l == arbiter {
				t.Fatal("the arbiter leads")
			}
			_, err := l.TransferLeader(arbiter.id)
			require.ErrorContains(t, err, "only votes", "leadership given to the arbiter")
			rest := others(all, l, arbiter)[0]
			h.kill(rest)
			res := h.submit(l, fsm.GroupSet{Group: 0, Values: fsm.SettingValues{"mode": "on"}})
			h.eventually(time.Second, "the arbiter has the entry",
				func() bool { return arbiter.State().Index >= res.Index })
			before := arbiterTerm()
			h.kill(l)
			h.restart(rest)
			began := time.Now()
			h.eventually(10*time.Second, "the restarted server leads", func() bool { return rest.term.Load() != nil })
			if rest.State().Index < res.Index {
				t.Error("the new leader is missing a committed entry")
			}
			if arbiterTerm() < before+2 {
				t.Errorf("from term %d to %d: the arbiter has not led", before, arbiterTerm())
			}
			t.Logf("a server leads after %s", time.Since(began))
			h.restart(l)
			time.Sleep(5 * time.Second)
		}
	})
}

// TestTransferLeader checks that leadership moves to the named node, or else to a voter without a lease. It never
// moves to a node that is down.
func TestTransferLeader(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.startCluster(0, 1, 2)
		time.Sleep(time.Minute)
		first := h.leader()
		var others []*peer
		for _, p := range h.nodes {
			if p != first {
				others = append(others, p)
			}
		}
		_, err := others[0].TransferLeader(first.id)
		require.Error(t, err, "a node that does not lead gave leadership away")
		busy, free := others[0], others[1]
		g := busy.State().Nodes[busy.id].Group
		defer busy.startKeepalives(g, "i", h.grant(busy, g, "i"))()
		// Raft may abort a transfer, so the request is repeated with the current leader.
		move := func(from *peer, to fsm.NodeID, want *peer) {
			t.Helper()
			h.eventually(15*time.Second, string(want.id)+" leads", func() bool {
				by := h.leader()
				if by == want {
					return true
				}
				got, err := by.TransferLeader(to)
				switch {
				case err != nil:
					t.Logf("retrying: %v", err)
				case by == from && got != want.id:
					t.Fatalf("leadership goes to %s, not to %s", got, want.id)
				}
				return false
			})
		}
		move(first, "", free) // holds no lease
		move(free, busy.id, busy)
		h.kill(free)
		time.Sleep(10 * time.Second)
		_, err = busy.TransferLeader(free.id)
		require.Error(t, err, "a dead node took leadership over")
		require.NotNil(t, busy.term.Load())
	})
}

// TestRecover checks that a single survivor becomes a one-node cluster with the whole state and a new incarnation. The
// old leases get a full TTL.
func TestRecover(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		h.grant(all[1], 1, "i")
		h.submit(all[1], fsm.TokenPut{Token: fsm.Token{ID: "kept", Uses: 3}})
		survivor := all[2]
		h.eventually(time.Second, "the survivor has the token",
			func() bool { return survivor.State().Tokens["kept"].Uses == 3 })
		for _, p := range all {
			h.kill(p)
		}
		seen, index, term, err := Inspect(survivor.dir)
		require.NoError(t, err, "inspect")
		require.NotZero(t, index, "inspect")
		require.NotZero(t, term, "inspect")
		require.Equal(t, 3, seen.Tokens["kept"].Uses, "inspect")
		s, err := Recover(survivor.dir, survivor.id)
		require.NoError(t, err, "recover")
		require.Equal(t, 3, s.Tokens["kept"].Uses, "recover: %+v", s)
		require.EqualValues(t, 1, s.Cluster.Incarnation, "recover")
		h.incarnation = 2
		h.restart(survivor)
		l := h.leader()
		ready := l.term.Load().ready
		s = l.State()
		require.EqualValues(t, 2, s.Cluster.Incarnation, "recovered")
		require.True(t, s.Groups[1].Sync.Unknown, "recovered")
		require.Equal(t, 3, s.Tokens["kept"].Uses, "recovered")
		require.Equal(t, 1, h.countVoters(l), "recovered")
		h.eventually(time.Minute, "the old lease ends", func() bool { return !l.State().Groups[1].HasHolder() })
		if took := time.Since(ready); took < 5*time.Second {
			t.Errorf("the old lease ended after %s", took)
		}
		if e := h.grant(l, 2, "j"); e.Inc != 2 {
			t.Errorf("first epoch of the new incarnation is %s", e)
		}

		// A node of the old incarnation returns. It is refused and has no effect.
		h.incarnation = 1
		h.restart(all[0])
		time.Sleep(10 * time.Second)
		if h.leader() != l {
			t.Error("the old incarnation took over")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err = all[0].Submit(ctx, fsm.TokenDrop{ID: "kept"})
		require.Error(t, err, "the old incarnation was served")
	})
}

// TestStatusShowsEndOfLog checks that a survivor without a leader reports the position that Inspect finds.
func TestStatusShowsEndOfLog(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		h.grant(all[1], 1, "i")
		for _, p := range all {
			h.kill(p)
		}
		survivor := all[1]
		_, index, term, err := Inspect(survivor.dir)
		require.NoError(t, err)
		h.restart(survivor)
		h.eventually(time.Second, "Raft runs", func() bool { return survivor.Status().Term > 0 })
		require.Equal(t, term, survivor.Status().LastTerm)
		require.Equal(t, index, survivor.Status().LastIndex)
	})
}

func TestRecoverNeedsAState(t *testing.T) {
	_, err := Recover(t.TempDir(), "a")
	require.Error(t, err, "recovered an empty directory")
	_, _, _, err = Inspect(t.TempDir())
	require.Error(t, err, "inspected an empty directory")
}

func TestBootstrapOnce(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.startCluster(0)[0]
		h.stop(p)
		h.open(p.id, p.addr)
		require.Error(t, p.Bootstrap(fsm.Bootstrap{ClusterID: "another"}), "bootstrapped twice")
		p.run()
		if h.leader().State().Cluster.ID != clusterID {
			t.Error("the cluster id has changed")
		}
	})
}

// TestRestore checks that a saved state becomes a cluster with a new incarnation, which other nodes can join.
func TestRestore(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.startCluster(0)[0]
		h.submit(p, fsm.TokenPut{Token: fsm.Token{ID: "kept", Uses: 3}})
		s := p.State()
		h.stop(p)
		require.Error(t, Restore(p.dir, p.id, s), "restored over a state")
		p.dir = filepath.Join(t.TempDir(), "new")
		require.NoError(t, Restore(p.dir, p.id, s))
		h.incarnation = 2
		h.restart(p)
		l := h.leader()
		got := l.State()
		require.EqualValues(t, 2, got.Cluster.Incarnation, "restored")
		require.Equal(t, 3, got.Tokens["kept"].Uses, "restored")
		require.Greater(t, got.Index, s.Index, "restored")
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "tok", Uses: 3}})
		h.join(l, "z", h.addr("z", 8), 0)
		h.eventually(time.Minute, "the new member has the state",
			func() bool { return h.nodes["z"].State().Tokens["kept"].Uses == 3 })
	})
}

// TestNewerCommandIsRefused checks that a command that is newer than the active protocol does not enter the Raft log.
func TestNewerCommandIsRefused(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1)
		data, err := fsm.Encode(fsm.TokenDrop{ID: "x"}, "id", time.Now())
		require.NoError(t, err)
		newer := bytes.Replace(data, []byte(`"v":1`), []byte(`"v":9`), 1)
		for _, p := range all {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			var ans fsm.Result
			err := p.book.call(ctx, p.cfg.Client.Call, h.leader().id, "propose", ProposeRequest{newer}, &ans)
			cancel()
			if p != h.leader() && (err == nil || !strings.Contains(err.Error(), "upgrade every node")) {
				t.Errorf("a follower's newer command: %v", err)
			}
		}
		err = checkProposal(newer, 1)
		require.Error(t, err, "checkProposal")
		require.NoError(t, checkProposal(newer, 9), "checkProposal")
		require.NoError(t, checkProposal(data, 1), "checkProposal")
	})
}
