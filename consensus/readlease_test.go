package consensus

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func (p *peer) leadership() Leadership { return Leadership{t: p.term.Load()} }

func TestOnlyTheHolderGetsAReadLease(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		leader := h.leader()
		holder := others(all, leader)[0]
		g := holder.State().Nodes[holder.id].Group
		e := h.grant(holder, g, "i")
		time.Sleep(time.Second)
		ask := func(p *peer, instance string) time.Duration {
			answer, err := p.sendKeepalive(g, instance, fsm.Epoch{})
			require.NoError(t, err)
			return answer.ReadLeaseTTL
		}
		require.Zero(t, ask(holder, "another sentinel"))
		require.Zero(t, ask(leader, "i"))
		granted := ask(holder, "i")
		require.Greater(t, granted, decide.ReadLeaseRenewalThreshold(leader.State().Cluster.Settings))
		left, isGivenUp := leader.leadership().ReadLeaseLeft(leader.State().Groups[g])
		require.InDelta(t, granted, left, float64(10*time.Millisecond))
		require.False(t, isGivenUp)

		h.submit(leader, fsm.Revoke{Group: g, Epoch: e, Early: true})
		require.Zero(t, ask(holder, "i"))
		_, err := holder.Keepalive(context.Background(),
			lease.Keepalive{Node: holder.id, Instance: "i", Group: g, StoppedEpoch: e})
		require.NoError(t, err)
		_, isGivenUp = leader.leadership().ReadLeaseLeft(leader.State().Groups[g])
		require.True(t, isGivenUp)
	})
}

// TestNewLeaderOutwaitsEarlierReadLeases isolates a leader that keeps granting read leases to itself.
func TestNewLeaderOutwaitsEarlierReadLeases(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		former := h.leader()
		g := former.State().Nodes[former.id].Group
		h.grant(former, g, "i")
		h.fake.Isolate(former.addr)
		var end time.Time
		var next *peer
		h.eventually(time.Minute, "another node leads", func() bool {
			if term := former.term.Load(); term != nil {
				k := lease.Keepalive{Node: former.id, Instance: "i", Group: g}
				if ttl := term.answer(k, former.State(), false).ReadLeaseTTL; ttl > 0 {
					end = time.Now().Add(ttl)
				}
			}
			for _, p := range others(all, former) {
				if p.isLeading() {
					next = p
				}
			}
			return next != nil
		})
		require.NotZero(t, end)
		left, _ := next.leadership().ReadLeaseLeft(next.State().Groups[g])
		require.GreaterOrEqual(t, left, time.Until(end))
		require.Less(t, left, decide.ReadLeaseTTL(next.State().Cluster.Settings)-400*time.Millisecond,
			"the Raft election has lengthened the failover")
	})
}
