package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// TestSentinelFreezesAtEndOfLease checks that PostgreSQL is killed within the lease's margin even if the sentinel
// freezes just before the lease ends, too late for the agent to notice.
func TestSentinelFreezesAtEndOfLease(t *testing.T) {
	restarted := func(b *fixture) { asPrimary(b); b.rememberedEpoch, b.leaderSilent = epochN(1), true }
	for name, prepare := range map[string]func(*fixture){"running agent": asPrimary, "restarted agent": restarted} {
		for before := 10 * time.Millisecond; before < decide.SentinelSilence; before += 70 * time.Millisecond {
			withAgent(t, "a", prepare, func(b *fixture) {
				began := time.Now()
				time.Sleep(time.Second)
				b.update(func() { b.leaderSilent = true })
				time.Sleep(time.Second)
				left := b.agent.lease.timeLeft("i", epochN(1), b.agent.clock())
				if left < time.Second {
					b.t.Fatalf("%s: %v left", name, left)
				}
				over := time.Since(began) + left
				time.Sleep(left - before)
				b.update(func() { b.sentinelSilent, b.hooks["stop"] = true, hang })
				time.Sleep(before + lease.Margin)
				b.mu.Lock()
				defer b.mu.Unlock()
				if resets := b.callTimes["reset"]; len(resets) == 0 || resets[0] < over ||
					resets[0] > over+lease.Margin/2 {
					b.t.Errorf("%s, frozen %v before the end at %v: killed at %v", name, before, over, resets)
				}
			})
		}
	}
}

// TestOnlyLastPrimaryRepairsRoles checks that a node repairs the roles only after the latest state has confirmed that
// it was the last primary.
func TestOnlyLastPrimaryRepairsRoles(t *testing.T) {
	for _, hasLeader := range []bool{true, false} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.sentinel = decide.Sentinel{Postmaster: 1}
			b.obs.PG = decide.Postgres{RefusesLogins: true, UnreachableReason: "no"}
			b.updateGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
			if !hasLeader {
				b.hooks["read"] = func(context.Context) error { return errors.New("no leader") }
			}
		}, func(b *fixture) {
			time.Sleep(time.Second)
			stops, repairs := b.count("stop"), b.count("repair")
			if done := stops > 0 && repairs > 0; done != hasLeader || stops+repairs > 0 && !hasLeader {
				b.t.Errorf("leader reachable %t: %v", hasLeader, b.calls)
			}
		})
	}
}

// TestStepDown checks that a planned shutdown is clean, that walsenders cannot delay it for long, and that the lease
// release reports the shutdown checkpoint.
func TestStepDown(t *testing.T) {
	demote := func(b *fixture) {
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) {
				g.Op = &fsm.Operation{Kind: fsm.Switchover, To: "b", Phase: fsm.Demote, Epoch: epochN(1)}
			})
		})
	}
	t.Run("clean shutdown", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
		}, func(b *fixture) {
			demote(b)
			time.Sleep(200 * time.Millisecond)
			if b.count("stop") != 1 || b.count("end") != 0 {
				b.t.Errorf("calls %v", b.calls)
			}
			b.assertOrder("stop immediate=false", "ended",
				"submit-release {Group:0 Epoch:1.1 Reason:PostgreSQL was shut down cleanly Timeline:2 LSN:0/63 "+
					"StoppedCleanly:true}")
		})
	})
	t.Run("on a timeline of another epoch", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
			b.hooks["stop"] = func(context.Context) error {
				b.mu.Lock()
				defer b.mu.Unlock()
				b.local.Lineage = map[fsm.Timeline]fsm.Epoch{2: epochN(0)}
				return nil
			}
		}, func(b *fixture) {
			demote(b)
			time.Sleep(200 * time.Millisecond)
			b.assertOrder("submit-release {Group:0 Epoch:1.1 Reason:PostgreSQL has exited " +
				"Timeline:0 LSN:0/0 StoppedCleanly:false}")
		})
	})
	t.Run("delayed by a standby that does not acknowledge the last record", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
			b.hooks["stop"] = hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(senderGrace)
			if b.count("end") != 0 {
				b.t.Errorf("walsenders were terminated before they could send the last record: %v", b.calls)
			}
			time.Sleep(2 * shutdownPollInterval)
			if b.count("end") != 1 {
				b.t.Errorf("calls %v", b.calls)
			}
		})
	})
	t.Run("delayed by a distant candidate that still receives WAL", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.obs.SenderPIDs = map[fsm.NodeID]int{"b": busySender}
			b.stoppedCleanly, b.hooks["stop"] = true, hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(fastShutdownTimeout + time.Second)
			require.Zero(t, b.count("end"))
			b.assertOrder("stop immediate=false", "stop immediate=false")
		})
	})
	t.Run("delayed by the link in a site switchover", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.state.Cluster.Sites.Moving, b.stoppedCleanly, b.hooks["stop"] = true, true, hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(siteLinkGrace)
			if b.count("end") != 0 || b.count("stop") != 1 {
				b.t.Errorf("the last WAL segment had no time to cross the link: %v", b.calls)
			}
		})
	})
	t.Run("delayed by the checkpoint in a site switchover", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.state.Cluster.Sites.Moving, b.hooks["stop"] = true, hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(siteLinkGrace)
			if b.count("end") != 0 {
				b.t.Errorf("walsenders were terminated before the last record was written: %v", b.calls)
			}
		})
	})
	t.Run("delayed by a consumer that never confirms", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.obs.ConsumerPIDs, b.hooks["stop"] = []int{7}, hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(2 * consumerGrace)
			b.assertOrder("stop immediate=false", "expel [7]")
			if b.count("end") != 0 {
				b.t.Errorf("the members' walsenders were terminated too: %v", b.calls)
			}
		})
	})
	t.Run("delayed until the timeout", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.hooks["stop"] = func(ctx context.Context) error {
				if b.count("stop") == 1 {
					return hang(ctx)
				}
				return nil
			}
		}, func(b *fixture) {
			demote(b)
			time.Sleep(senderTimeout - shutdownPollInterval)
			if b.count("end") != 0 {
				b.t.Errorf("walsenders were terminated before the last record was written: %v", b.calls)
			}
			time.Sleep(fastShutdownTimeout - senderTimeout)
			if b.count("end") != 1 || b.count("stop") != 1 {
				b.t.Errorf("calls %v", b.calls)
			}
			time.Sleep(time.Second)
			b.assertOrder("stop immediate=false", "end senders", "stop immediate=true",
				"submit-release {Group:0 Epoch:1.1 Reason:PostgreSQL has exited Timeline:0 LSN:0/0 "+
					"StoppedCleanly:false}")
		})
	})
}

// TestSlowShutdownBecomesImmediate checks that a slow fast shutdown becomes immediate, except during a restart that is
// writing its checkpoint. An immediate shutdown empties the unlogged tables.
func TestSlowShutdownBecomesImmediate(t *testing.T) {
	for _, tc := range []struct {
		kind          fsm.OperationKind
		checkpointing bool
		wantSecond    string
	}{
		{fsm.Restart, true, "stop immediate=false"},
		{fsm.Restart, false, "stop immediate=true"},
		{fsm.Switchover, true, "stop immediate=false"},
		{fsm.Switchover, false, "stop immediate=true"},
	} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.checkpointing = tc.checkpointing
			b.hooks["stop"] = func(ctx context.Context) error {
				if b.count("stop") == 1 {
					<-ctx.Done()
				}
				return ctx.Err()
			}
			b.updateGroup(func(g *fsm.Group) {
				g.Op = &fsm.Operation{Kind: tc.kind, Phase: fsm.Demote, Epoch: epochN(1)}
			})
		}, func(b *fixture) {
			time.Sleep(2 * fastShutdownTimeout)
			synctest.Wait()
			b.assertOrder("stop immediate=false", tc.wantSecond)
			if b.count("stop") != 2 {
				t.Errorf("%+v: %d requests to stop", tc, b.count("stop"))
			}
		})
	}
}

// TestSlowBackendsCauseNoRewind checks that the walsenders outlive the backends, and that the shutdown stays clean
// while backends exit. The standbys would otherwise miss the last WAL.
func TestSlowBackendsCauseNoRewind(t *testing.T) {
	const s = time.Second
	for name, tc := range map[string]struct {
		exits      []time.Duration // of each backend
		wantSecond string
	}{
		"one slow backend": {[]time.Duration{4500 * time.Millisecond}, "stop immediate=false"},
		"many backends":    {[]time.Duration{s, 2 * s, 4 * s, 5 * s, 7 * s}, "stop immediate=false"},
		"a long exit":      {[]time.Duration{4 * s, 8 * s}, "stop immediate=false"},
		"a hung backend":   {[]time.Duration{s, time.Hour}, "stop immediate=true"},
	} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			began := sync.OnceValue(time.Now) // The first call comes with the request to stop.
			b.listBackends = func() []int {
				pids := []int{1000 + int(time.Since(began()).Milliseconds())} // This process refuses a connection.
				for pid, exit := range tc.exits {
					if time.Since(began()) < exit {
						pids = append(pids, pid)
					}
				}
				return pids
			}
			b.hooks["stop"] = func(ctx context.Context) error {
				if b.count("stop") == 1 || tc.wantSecond == "stop immediate=false" {
					poll.Sleep(ctx, time.Until(began().Add(slices.Max(tc.exits)+3*shutdownPollInterval)))
				}
				return ctx.Err()
			}
			b.updateGroup(func(g *fsm.Group) {
				g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote, Epoch: epochN(1)}
			})
		}, func(b *fixture) {
			time.Sleep(2 * fastShutdownTimeout)
			synctest.Wait()
			b.assertOrder("stop immediate=false", tc.wantSecond)
			require.Equal(b.t, 2, b.count("stop"), name)
			require.Zero(b.t, b.count("end"), "%s: walsenders were terminated", name)
		})
	}
}

// TestStoppingPrimaryDoesNotDelayFailover stops a node whose fast shutdown hangs. The shutdown must become immediate
// without waiting for the node's own timeout, but only if a standby has every commit and may take over.
func TestStoppingPrimaryDoesNotDelayFailover(t *testing.T) {
	withStandby := func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b")} }
	for name, tc := range map[string]struct {
		edit          func(*fsm.Group)
		checkpointing bool
		leaderSilence time.Duration
		wantSecond    string // the second request to stop, or empty if the first one gets all the time
	}{
		"synchronous standby":    {withStandby, false, 0, "stop immediate=true"},
		"no Raft leader":         {withStandby, false, 3 * time.Second, "stop immediate=false"},
		"slow checkpoint":        {withStandby, true, 0, "stop immediate=false"},
		"no synchronous standby": {func(*fsm.Group) {}, false, 0, ""},
		"no automatic failover":  {func(g *fsm.Group) { withStandby(g); g.AutoFailoverOff = true }, false, 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withAgent(t, "a", asPrimary, func(b *fixture) {
				synctest.Wait()
				b.stop()
				b.done <- <-b.done
				b.updateGroup(tc.edit)
				b.checkpointing, b.sinceLeaderContact = tc.checkpointing, tc.leaderSilence
				b.hooks["stop"] = func(ctx context.Context) error {
					if b.count("stop") > 1 || poll.Sleep(ctx, time.Minute) {
						return nil
					}
					return ctx.Err()
				}
				require.NoError(b.t, b.agent.Stop(b.t.Context()))
				if tc.wantSecond != "" {
					b.assertOrder("stop immediate=false", tc.wantSecond, "submit-release")
					require.Equal(b.t, !tc.checkpointing, b.count("end") > 0, "walsenders were terminated")
				} else if b.count("stop") != 1 || b.count("end") != 0 {
					b.t.Errorf("the shutdown was cut short: %v", b.calls)
				}
			})
		})
	}
}

// TestStopDoesNotWaitLongForMissingLeader checks that the time without a Raft leader before the release counts as
// waiting, so that the last nodes of a cluster stop promptly.
func TestStopDoesNotWaitLongForMissingLeader(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		synctest.Wait()
		b.stop()
		b.done <- <-b.done
		b.sinceLeaderContact = releaseTimeout - time.Second
		var timeout time.Duration
		b.hooks["submit-release"] = func(ctx context.Context) error {
			deadline, _ := ctx.Deadline()
			timeout = time.Until(deadline)
			return nil
		}
		if err := b.agent.Stop(b.t.Context()); err != nil || timeout != time.Second {
			b.t.Errorf("the release may take %s, want 1s: %v", timeout, err)
		}
	})
}
