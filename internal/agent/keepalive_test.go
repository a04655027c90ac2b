package agent

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestLargeClustersWaitForABusyLeader(t *testing.T) {
	for more, want := range map[int]int{0: 9, 50: 2} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.leaderSilent, b.state.Cluster.Settings.TTL = true, 20*time.Second
			for i := range more {
				b.state.Nodes[fsm.NodeID(fmt.Sprint(i))] = fsm.Node{Group: 1}
			}
		}, func(b *fixture) {
			time.Sleep(9500 * time.Millisecond)
			b.update(func() {
				if len(b.keepalives) != want {
					t.Errorf("with %d more nodes: %d keepalives, want %d", more, len(b.keepalives), want)
				}
			})
		})
	}
}

func TestLeaseIsNotRenewedWhileSentinelIsSilent(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { b.sentinelSilent = true })
		time.Sleep(pingInterval + decide.SentinelSilence + time.Millisecond)
		b.mu.Lock()
		b.keepalives = nil
		b.mu.Unlock()
		time.Sleep(8 * time.Second)
		b.mu.Lock()
		for _, x := range b.keepalives {
			if !x.Epoch.IsZero() {
				b.t.Errorf("renews epoch %s while the sentinel is silent", x.Epoch)
			}
		}
		resets, lastRenewal := b.callTimes["reset"], time.Second+pingInterval+decide.SentinelSilence
		b.mu.Unlock()
		if len(resets) == 0 || resets[0] > lastRenewal+lease.UsableDuration(5*time.Second) {
			b.t.Fatalf("killed at %v", resets)
		}
	})
}

// TestOnlyDueKeepalivesRenew checks that a primary renews its lease on the leader's schedule, but at least once in a
// renewal interval, and with every keepalive after it has missed a renewal.
func TestOnlyDueKeepalivesRenew(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		g := b.state.Groups[0]
		g.Lease.TTL, b.renewIn = 20*time.Second, time.Hour
		b.state.Groups[0] = g
	}, func(b *fixture) {
		countDuring := func(d time.Duration) (all, renewals int) {
			b.update(func() { b.keepalives = nil })
			time.Sleep(d)
			b.update(func() {
				for _, k := range b.keepalives {
					all++
					if !k.Epoch.IsZero() {
						renewals++
					}
				}
			})
			return all, renewals
		}
		time.Sleep(3100 * time.Millisecond)
		if all, renewals := countDuring(20 * time.Second); all != 40 || renewals != 10 {
			b.t.Errorf("%d keepalives with %d renewals in 20 s, want 40 with 10", all, renewals)
		}
		b.update(func() { b.leaderSilent = true })
		time.Sleep(2 * time.Second)
		if all, renewals := countDuring(5 * time.Second); all == 0 || renewals != all {
			b.t.Errorf("%d keepalives with %d renewals while the leader is silent", all, renewals)
		}
	})
}

func TestChangesDoNotStarveKeepalives(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			b.update(func() { b.obs.SetAsidePaths = append(b.obs.SetAsidePaths, "old") })
		}
		if n := b.count("keepalive"); n < 18 || n > 60 {
			b.t.Errorf("%d keepalives in 10 s of changes", n)
		}
		synctest.Wait()
	})
}

func TestRequestedReportIsSentImmediately(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(3*time.Second + 123*time.Millisecond)
		archived := fsm.Archived{Timeline: 1, LSN: 1 << 24}
		b.update(func() { b.obs.Archived = archived })
		b.agent.RequestReport()
		time.Sleep(10 * time.Millisecond)
		b.mu.Lock()
		defer b.mu.Unlock()
		if got := b.keepalives[len(b.keepalives)-1].Report.Archived; got != archived {
			b.t.Errorf("the last keepalive reports %+v", got)
		}
	})
}

// TestAcceptingClientsIsReportedImmediately checks that the agent sends an extra keepalive when PostgreSQL begins to
// accept clients. Clients may be waiting for that report.
func TestAcceptingClientsIsReportedImmediately(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.obs.Conf.Phase = decide.Members
		b.hooks["configure"] = func(context.Context) error { time.Sleep(900 * time.Millisecond); return nil }
	}, func(b *fixture) {
		time.Sleep(3 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		i := slices.IndexFunc(b.keepalives, func(x lease.Keepalive) bool { return x.Report.Open })
		if i < 1 {
			b.t.Fatalf("keepalive %d of %d is the first to report that clients are accepted", i, len(b.keepalives))
		}
		opened := b.callTimes["configure"][0] + 900*time.Millisecond
		if late := b.callTimes["keepalive"][i] - opened; late > 10*time.Millisecond {
			b.t.Errorf("the report was sent %s late", late)
		}
	})
}

func TestStandbyStaysConnectedWhileRaftLogIsReplayed(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.updateGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
		b.state.Index = 0 // The leader answers with index 1.
		b.leaderSilent = true
	}, func(b *fixture) {
		expectDetached := func(when string, want bool) {
			time.Sleep(5 * time.Second)
			if got := b.count("configure") > 0; got != want {
				b.t.Fatalf("%s: detached is %t, want %t", when, got, want)
			}
		}
		expectDetached("before the leader answers", false)
		b.update(func() { b.leaderSilent = false })
		expectDetached("behind the leader", false)
		b.update(func() { b.updateGroup(func(*fsm.Group) {}) })
		expectDetached("at the leader's index", true)
	})
}
