package consensus

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestWriteIsStalledOnlyWithoutProgress(t *testing.T) {
	const limit = 3 * time.Second
	for name, c := range map[string]struct{ advancesFor, wantStalledAt time.Duration }{
		"the disk hangs":                {0, limit},
		"the disk hangs later":          {10 * time.Second, 10*time.Second + limit},
		"only other writes ever finish": {time.Hour, maxWriteTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			w := writeTimer{countDiskWrites: func() uint64 { return uint64(min(time.Since(began), c.advancesFor)) }}
			end := w.begin()
			for !w.isStalledFor(limit) {
				time.Sleep(time.Second)
			}
			require.Equal(t, c.wantStalledAt+time.Second, time.Since(began), name)
			end()
			require.False(t, w.isStalledFor(limit), name)
		})
	}
}

func setWriteTime(peers []*peer, d time.Duration) {
	for _, p := range peers {
		p.writeTime.Store(int64(d))
	}
}

// TestSlowDisksKeepLeaderAndLease makes each write to the store take longer than the whole lease.
func TestSlowDisksKeepLeaderAndLease(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		holder, term := others(all, l)[0], l.Status().Term
		g := l.State().Nodes[holder.id].Group
		e := h.grant(holder, g, "i")
		setWriteTime(all, 6*time.Second)
		defer setWriteTime(all, 0)
		for range 60 {
			a, err := holder.sendKeepalive(g, "i", e)
			require.NoError(t, err)
			require.True(t, a.Held, a)
			time.Sleep(500 * time.Millisecond)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		res, err := holder.Submit(ctx, fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})
		require.NoError(t, err)
		require.True(t, res.OK, res)
		require.True(t, l.leadsIn(term))
	})
}

func TestSlowDisksElectLeader(t *testing.T) {
	for name, isNoticed := range map[string]bool{"after slow writes": true, "without warning": false} {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, func(t *testing.T, h *harness) {
				all := h.startCluster(0, 1, 2)
				l := h.leader()
				rest := others(all, l)
				setWriteTime(rest, 2*time.Second)
				defer setWriteTime(all, 0)
				if isNoticed {
					h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})
					time.Sleep(10 * time.Second)
				}
				h.fake.Kill(l.addr)
				h.eventually(time.Minute, "another leader",
					func() bool { return rest[0].isLeading() || rest[1].isLeading() })
			})
		})
	}
}

// TestLeaseIsNotRenewedWhileItExpires delays the commit of an expiry, during which the state still shows the lease.
func TestLeaseIsNotRenewedWhileItExpires(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		g := l.State().Nodes[l.id].Group
		e := h.grant(l, g, "i")
		time.Sleep(time.Second)
		setWriteTime(all, 2*time.Second)
		defer setWriteTime(all, 0)
		time.Sleep(l.State().Groups[g].Lease.TTL - time.Second/2)
		a, err := l.sendKeepalive(g, "i", e)
		require.NoError(t, err)
		require.Equal(t, e, a.Lease.Epoch, "the expiry was already committed")
		require.False(t, a.Held)
	})
}

func TestVoterWithHungDiskFallsSilent(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		voter, hang := others(all, l)[0], make(chan struct{})
		defer close(hang)
		voter.hang.Store(&hang)
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})
		time.Sleep(time.Minute)
		answeredAt, _ := l.net.contacts.lastAnswer(voter.id, l.Status().Term)
		require.Greater(t, time.Since(answeredAt), time.Minute/2)
	})
}
