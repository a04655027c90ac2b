package consensus

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

// TestIdleVotersGetFewMessages checks that an idle leader sends a voter about five messages a second.
func TestIdleVotersGetFewMessages(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		defer l.startKeepalives(l.State().Nodes[l.id].Group, "i", fsm.Epoch{})()
		time.Sleep(3 * time.Second)
		voter, messages := others(all, l)[0].raft.Load(), 0
		for last, began := voter.LastContact(), time.Now(); time.Since(began) < 10*time.Second; {
			time.Sleep(time.Millisecond)
			if at := voter.LastContact(); !at.Equal(last) {
				last = at
				messages++
			}
			if silence := time.Since(last); silence > 205*time.Millisecond {
				t.Fatalf("the voter has had no message for %s", silence)
			}
		}
		if messages > 70 {
			t.Errorf("%d messages in 10 s, want about 55", messages)
		}
	})
}

func TestFormerLeaderDropsDelayedHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := messageTracker{
			interval: time.Second, leadsIn: func(term uint64) bool { return term == 2 }, skipPause: func() {},
		}
		for term, want := range map[uint64]error{1: errLeadershipEnded, 2: nil} {
			p.recordAccepted("voter", term, time.Now())
			require.ErrorIs(t, p.awaitTurn(t.Context(), "voter", term), want, "term %d", term)
		}
	})
}

func TestRoundOfHeartbeatsServesRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // The clock starts at a full second.
		skips := 0
		p := messageTracker{
			interval: 200 * time.Millisecond, leadsIn: func(uint64) bool { return true }, skipPause: func() { skips++ },
		}
		began := time.Now()
		p.recordAccepted("a", 1, began)
		p.recordAccepted("b", 1, began)
		time.Sleep(observationTime + tickWindow)
		p.requestHeartbeats()
		var senders sync.WaitGroup
		for _, id := range []raft.ServerID{"a", "b"} {
			senders.Go(func() {
				if err := p.awaitTurn(t.Context(), id, 1); err != nil || time.Since(began) != roundOffset {
					t.Errorf("%s has its turn after %s: %v", id, time.Since(began), err)
				}
				p.recordAccepted(id, 1, time.Now())
			})
		}
		senders.Wait()
		require.Equal(t, 1, skips)
		require.Equal(t, p.interval, p.untilTurn("a"))

		time.Sleep(time.Millisecond)
		p.requestHeartbeats()
		require.Zero(t, p.untilTurn("a"))
	})
}

// TestFollowersLearnOfChangesImmediately checks that no change waits for the next periodic message, even if another
// entry is appended before the change is committed.
func TestFollowersLearnOfChangesImmediately(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 1, 1)
		l := h.leader()
		time.Sleep(3 * time.Second)
		await := func(what string, isKnown func(*peer) bool) {
			t.Helper()
			for _, p := range all {
				h.eventually(50*time.Millisecond, what, func() bool { return isKnown(p) })
			}
		}
		k := lease.Keepalive{Node: l.id, Report: fsm.Report{State: fsm.StateStopped}}
		_, err := l.Keepalive(t.Context(), k)
		require.NoError(t, err)
		await("a changed report", func(p *peer) bool { return p.State().Nodes[l.id].Report.State == fsm.StateStopped })

		write := l.store.write
		l.store.write = func(logs []*raft.Log) error { time.Sleep(20 * time.Millisecond); return write(logs) }
		go func() { _, _ = l.Keepalive(t.Context(), k) }() // Its tick is appended during the write of the token.
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})
		time.Sleep(50 * time.Millisecond)
		await("a command", func(p *peer) bool { return p.hasToken("new") })
	})
}
