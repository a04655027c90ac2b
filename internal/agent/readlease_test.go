package agent

import (
	"context"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// asSyncPrimary returns the setup of a primary whose commits wait for k of the standbys b and c.
func asSyncPrimary(k int) func(*fixture) {
	return func(b *fixture) {
		b.state.Cluster.ActiveProtocol = fsm.Protocol
		b.state.Nodes["c"] = fsm.Node{ID: "c", Name: "c", Postgres: "c:1", Peer: "c:2"}
		set := fsm.NewSyncSet(k, "b", "c")
		b.updateGroup(func(g *fsm.Group) { g.Sync.Sets, g.Lease.TTL = []fsm.SyncSet{set}, 20*time.Second })
		asPrimary(b)
		b.obs.PG.Senders = []decide.Sender{{Node: "b", Streaming: true}, {Node: "c", Streaming: true}}
	}
}

func (b *fixture) silenceStandbys(ids ...string) {
	b.update(func() {
		for _, id := range ids {
			b.hooks["read-lease-"+id] = func(context.Context) error { return errSilent }
		}
	})
}

func TestPrimaryIsSuspendedUntilItsReadLeaseIsRenewed(t *testing.T) {
	withAgent(t, "a", asSyncPrimary(1), func(b *fixture) {
		b.silenceStandbys("b", "c")
		time.Sleep(10 * time.Second)
		require.Zero(b.t, b.count("read-lease-b"), "the standbys were asked although the leader answers")
		b.setLeaderSilent(true)
		time.Sleep(2 * time.Second)
		require.False(b.t, b.isFrozen.Load(), "a tolerated silence has suspended the primary")
		time.Sleep(time.Second)
		require.True(b.t, b.isFrozen.Load())
		time.Sleep(10 * time.Second)
		require.False(b.t, b.agent.Snapshot().Report.Open)
		b.setLeaderSilent(false)
		time.Sleep(2 * time.Second)
		require.False(b.t, b.isFrozen.Load())
		require.True(b.t, b.agent.Snapshot().Report.Open)
		require.Zero(b.t, b.agent.Fault())
		require.Zero(b.t, b.count("stop"))
	})
}

// TestStateChangesCauseNoReadLeaseRequests imitates a large cluster, whose state changes often in a mass failover.
func TestStateChangesCauseNoReadLeaseRequests(t *testing.T) {
	withAgent(t, "a", asSyncPrimary(1), func(b *fixture) {
		b.silenceStandbys("b", "c")
		b.setLeaderSilent(true)
		time.Sleep(5 * time.Second)
		before := b.count("read-lease-b")
		for range 100 {
			b.agent.StateChanged(&fsm.State{}, b.agent.control.State())
			time.Sleep(10 * time.Millisecond)
		}
		require.InDelta(b.t, int(time.Second/readLeaseRetryInterval), b.count("read-lease-b")-before, 1)
	})
}

func TestPrimaryShutsDownAfterItsStandbys(t *testing.T) {
	for name, c := range map[string]struct {
		k         int
		errorOfC  error
		shutsDown bool
	}{
		"both have stopped":               {1, syscall.ECONNREFUSED, true},
		"one may only be cut off":         {1, errSilent, false},
		"a renewal needs the stopped one": {2, errSilent, true},
	} {
		withAgent(t, "a", asSyncPrimary(c.k), func(b *fixture) {
			b.update(func() {
				b.hooks["read-lease-b"] = func(context.Context) error { return syscall.ECONNREFUSED }
				b.hooks["read-lease-c"] = func(context.Context) error { return c.errorOfC }
			})
			for range 3 { // Each renewal starts the wait again.
				b.setLeaderSilent(true)
				time.Sleep(4 * time.Second)
				b.setLeaderSilent(false)
				time.Sleep(2 * time.Second)
			}
			require.Zero(b.t, b.count("resume-for-shutdown"), name)
			b.setLeaderSilent(true)
			time.Sleep(10 * time.Second)
			require.Equal(b.t, c.shutsDown, b.count("stop") > 0, name)
			if c.shutsDown {
				b.assertOrder("resume-for-shutdown", "stop immediate=false")
			}
			explain := b.agent.reads.explainExit
			isNamed := explain(epochN(1), fsm.ReasonShutDown.With("fast")).Has(fsm.ReasonStandbysStopped)
			require.Equal(b.t, c.shutsDown, isNamed, name)
			require.Equal(b.t, fsm.ReasonExited.With(), explain(epochN(1), fsm.ReasonExited.With()), name)
		})
	}
}

func TestSlowShutdownOfSuspendedPrimaryIsLimitedOnceALeaderAnswers(t *testing.T) {
	for _, leaderReturns := range []bool{true, false} {
		withAgent(t, "a", func(b *fixture) {
			asSyncPrimary(1)(b)
			b.updateGroup(func(g *fsm.Group) { g.Lease.TTL = time.Minute })
		}, func(b *fixture) {
			begun := make(chan struct{})
			b.update(func() {
				b.hooks["stop"] = hang
				b.hooks["read-lease-b"] = func(context.Context) error { return syscall.ECONNREFUSED }
				b.hooks["read-lease-c"] = b.hooks["read-lease-b"]
				b.hooks["resume-for-shutdown"] = func(context.Context) error { close(begun); return nil }
			})
			b.setLeaderSilent(true)
			<-begun
			b.setLeaderSilent(!leaderReturns)
			isImmediate := func() bool {
				b.mu.Lock()
				defer b.mu.Unlock()
				return slices.Contains(b.calls, "stop immediate=true")
			}
			time.Sleep(decide.RestartCheckpointLimit - time.Second)
			require.False(b.t, isImmediate())
			time.Sleep(2 * time.Second)
			require.Equal(b.t, leaderReturns, isImmediate())
		})
	}
}

func TestReadLeaseNeedsAsManyStandbysAsACommit(t *testing.T) {
	for k, isSuspended := range map[int]bool{1: false, 2: true} {
		withAgent(t, "a", asSyncPrimary(k), func(b *fixture) {
			b.silenceStandbys("c")
			b.setLeaderSilent(true)
			time.Sleep(10 * time.Second)
			require.Equal(b.t, isSuspended, b.count("suspend") > 0, "commits wait for %d standbys", k)
		})
	}
}

// TestRevokedPrimaryStopsAlthoughItsDiskHangs checks that neither the main loop nor the local state is needed.
func TestRevokedPrimaryStopsAlthoughItsDiskHangs(t *testing.T) {
	withAgent(t, "a", asSyncPrimary(1), func(b *fixture) {
		disk := make(chan struct{})
		defer close(disk)
		b.update(func() { b.diskBlocked = disk })
		b.update(func() { b.leaderLease = &fsm.Lease{Holder: "a", Epoch: epochN(1), Revoked: true, Early: true} })
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
		defer cancel()
		_, err := b.agent.Recruit(ctx, epochN(2))
		require.Error(b.t, err)
		b.assertOrder("suspend", "stop immediate=true")
		b.mu.Lock()
		defer b.mu.Unlock()
		require.True(b.t, slices.ContainsFunc(b.keepalives,
			func(k lease.Keepalive) bool { return k.StoppedEpoch == epochN(1) }))
	})
}

func TestNewAgentContinuesSuspendedPrimary(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asSyncPrimary(1)(b)
		b.isFrozen.Store(true)
		b.leaderSilent = true
		b.hooks["read-lease-b"], b.hooks["read-lease-c"] = hang, hang
	}, func(b *fixture) {
		time.Sleep(2 * time.Second)
		require.True(b.t, b.isFrozen.Load(), "the server was continued without a read lease")
		b.setLeaderSilent(false)
		time.Sleep(2 * time.Second)
		require.False(b.t, b.isFrozen.Load())
	})
}

func TestNewAgentSuspendsPrimaryThatIsCutOff(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asSyncPrimary(1)(b)
		b.leaderSilent = true
		b.hooks["read-lease-b"], b.hooks["read-lease-c"] = hang, hang
	}, func(b *fixture) {
		time.Sleep(2 * time.Second)
		require.False(b.t, b.isFrozen.Load(), "the agent had no time to reach the other nodes")
		time.Sleep(time.Second)
		require.True(b.t, b.isFrozen.Load())
	})
}

func TestElectionLearnsOfStandbysReadLease(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		ctx := context.Background()
		request := decide.ReadLeaseRequest{Epoch: epochN(1), TTL: 3 * time.Second}
		time.Sleep(time.Minute)
		require.Error(b.t, b.agent.GrantReadLease(ctx, decide.ReadLeaseRequest{Epoch: epochN(1), TTL: time.Hour}))
		require.NoError(b.t, b.agent.GrantReadLease(ctx, request))
		time.Sleep(time.Second)
		b.update(func() { b.updateGroup(func(g *fsm.Group) { g.Lease.Revoked, g.Lease.Early = true, true }) })
		answer, err := b.agent.Recruit(ctx, epochN(2))
		require.NoError(b.t, err)
		require.Equal(b.t, 2*time.Second, answer.ReadLeaseLeft)
		require.ErrorContains(b.t, b.agent.GrantReadLease(ctx, request), "later election")
	})
}

func TestRestartedStandbyRemembersItsElection(t *testing.T) {
	withAgent(t, "b", func(b *fixture) { asStandby(b); b.local.Promise = epochN(2) }, func(b *fixture) {
		synctest.Wait()
		err := b.agent.GrantReadLease(context.Background(), decide.ReadLeaseRequest{Epoch: epochN(1), TTL: time.Second})
		require.ErrorContains(b.t, err, "later election")
		settings := b.state.Cluster.Settings
		require.Equal(b.t, decide.ReadLeaseTTL(settings), b.agent.readGrants.timeLeft(settings),
			"the previous agent may just have granted a read lease")
	})
}
