package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestAtRestNothingHappens(t *testing.T) {
	for _, tc := range []struct {
		self    fsm.NodeID
		prepare func(*fixture)
	}{{"a", func(b *fixture) { asPrimary(b); b.hooks["equip"] = nil }}, {"b", asStandby}} {
		withAgent(t, tc.self, tc.prepare, func(b *fixture) {
			time.Sleep(2 * time.Second)
			b.mu.Lock()
			b.calls = nil
			b.mu.Unlock()
			time.Sleep(10 * time.Second)
			b.mu.Lock()
			defer b.mu.Unlock()
			for _, c := range b.calls {
				if c != "keepalive" && !strings.HasPrefix(c, "deadline") {
					b.t.Errorf("node %s at rest: %s", tc.self, c)
				}
			}
			if n := len(b.callTimes["keepalive"]); n < 10 || n > 30 {
				b.t.Errorf("node %s: %d keepalives in 12 s", tc.self, n)
			}
		})
	}
}

// TestSafetyCancelsWork: the lease ends while an action hangs.
func TestSafetyCancelsWork(t *testing.T) {
	cancelled := time.Duration(0)
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.hooks["equip"] = func(ctx context.Context) error {
			err := hang(ctx)
			cancelled = time.Since(b.began)
			return err
		}
	}, func(b *fixture) {
		time.Sleep(100 * time.Millisecond)
		b.update(func() { b.leaderSilent = true })
		time.Sleep(6 * time.Second)
		b.assertOrder("equip", "stop immediate=true", "submit-release")
		b.mu.Lock()
		defer b.mu.Unlock()
		if at := b.callTimes["stop"][0]; at < 4400*time.Millisecond || at > 4800*time.Millisecond || cancelled > at {
			b.t.Errorf("work cancelled at %s, stopped at %s; the lease ended at 4.49s", cancelled, at)
		}
	})
}

func TestFailuresBackOff(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster = 0
		b.hooks["start"] = func(context.Context) error { return errors.New("no disk") }
	}, func(b *fixture) {
		time.Sleep(time.Minute)
		b.mu.Lock()
		defer b.mu.Unlock()
		at := b.callTimes["start"]
		if len(at) < 8 || len(at) > 16 {
			b.t.Fatalf("%d attempts in a minute: %v", len(at), at)
		}
		for i := 2; i < len(at); i++ {
			if gap, before := at[i]-at[i-1], at[i-1]-at[i-2]; gap+10*time.Millisecond < before || gap > 11*time.Second {
				b.t.Errorf("gap %s after %s", gap, before)
			}
		}
	})
}

// TestRecruitsDoNotSpeedStartsUp: a recruit ends the job that would notice that PostgreSQL ended at once.
func TestRecruitsDoNotSpeedStartsUp(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster = 0
	}, func(b *fixture) {
		for range 200 {
			_, _ = b.agent.Recruit(context.Background(), epochN(2))
			time.Sleep(10 * time.Millisecond)
		}
		if n := b.count("start"); n < 3 || n > 9 {
			b.t.Errorf("%d starts in 2 s", n)
		}
	})
}

// TestStartsInVainBecomeRare: PostgreSQL ends each time after the moment in which that would be noticed. Others get to know, until it answers.
func TestStartsInVainBecomeRare(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster, b.obs.PG.Reachable = 0, false
		b.hooks["start"] = func(context.Context) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.sentinel.Postmaster = 1
			ends := len(b.callTimes["start"]) < 10
			time.AfterFunc(2*startupGrace, func() {
				b.mu.Lock()
				defer b.mu.Unlock()
				if b.obs.PG.Reachable = !ends; ends {
					b.sentinel.Postmaster = 0
				}
			})
			return nil
		}
	}, func(b *fixture) {
		time.Sleep(10 * time.Second)
		if n := b.count("start"); n < 4 || n > 8 || !b.agent.Snapshot().Report.Conditions.Has(fsm.StartFails) {
			b.t.Errorf("%d starts in 10 s, told %+v", n, b.agent.Snapshot().Report)
		}
		time.Sleep(time.Minute)
		if n := b.count("start"); n != 10 || b.agent.Snapshot().Report.Conditions.Has(fsm.StartFails) {
			b.t.Errorf("%d starts, told %+v", n, b.agent.Snapshot().Report)
		}
	})
}

// TestFailingSafetyIsRetriedSoonButDoesNotSpin: killing fails again and again.
func TestFailingSafetyIsRetriedSoonButDoesNotSpin(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.sentinelGone = true
		b.hooks["reset"] = func(context.Context) error { return errors.New("no such file") }
	}, func(b *fixture) {
		time.Sleep(10 * time.Second)
		if n := b.count("reset"); n < 50 || n > 150 {
			b.t.Errorf("%d attempts in 10 s", n)
		}
	})
}

func TestRecruitTakesThePlaceOfWork(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.Conf.Phase = decide.Closed // there is something to configure
		b.hooks["configure"] = hang
	}, func(b *fixture) {
		time.Sleep(time.Second)
		r, err := b.agent.Recruit(context.Background(), epochN(2))
		if err != nil {
			b.t.Fatal(err)
		}
		if want := (decide.Recruit{Node: "b", Instance: "i", Promise: epochN(2), Timeline: 2, Lineage: epochN(1), LSN: 100}); r != want {
			b.t.Errorf("answered %+v, want %+v", r, want)
		}
		b.assertOrder("configure", "promise 1.2", "flushed")
		time.Sleep(5 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		if n := len(b.callTimes["configure"]); n != 1 {
			b.t.Errorf("followed a promised-away epoch again (%d times): %v", n, b.calls)
		}
	})
}

func TestRecruitRefusals(t *testing.T) {
	for _, tc := range []struct {
		name  string
		scene func(*fixture)
		e     fsm.Epoch
		why   string
	}{
		{"primary", func(b *fixture) {
			b.sentinel.Primary, b.sentinel.Epoch = true, epochN(1)
			b.hooks["stop"], b.hooks["reset"] = hang, hang
		}, epochN(2), "under way"},
		{"stopped", func(b *fixture) { b.sentinel.Postmaster = 0; b.hooks["start"] = hang }, epochN(2), "not running"},
		{"no data", func(b *fixture) { b.local, b.sentinel.Postmaster = decide.Local{}, 0; b.hooks["clone"] = hang }, epochN(2), "creating replica is under way"},
		{"foreign data", func(b *fixture) { b.local.SystemID = "x"; b.hooks["stop"] = hang }, epochN(2), "under way"},
		{"promised more", func(b *fixture) { b.local.Promise = epochN(9) }, epochN(2), "has promised"},
		{"an old state here", func(*fixture) {}, epochN(7), "not the one this election rests on"},
		{"granted already", func(*fixture) {}, epochN(1), "not the one this election rests on"},
		{"a silent sentinel", func(b *fixture) { b.sentinelSilent = true }, epochN(2), "does not answer"},
		{"the promise fails", func(b *fixture) { b.hooks["promise"] = func(context.Context) error { return errors.New("disk full") } }, epochN(2), "disk full"},
		{"endless replay", func(b *fixture) { b.hooks["flushed"] = hang }, epochN(2), "replay"},
	} {
		withAgent(t, "b", asStandby, func(b *fixture) {
			time.Sleep(time.Second)
			b.update(func() { tc.scene(b) })
			time.Sleep(1500 * time.Millisecond)
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			if _, err := b.agent.Recruit(ctx, tc.e); err == nil || (!strings.Contains(err.Error(), tc.why) && !errors.Is(err, context.DeadlineExceeded)) {
				b.t.Errorf("%s: %v, want %q", tc.name, err, tc.why)
			}
			if tc.why != "disk full" && tc.why != "replay" && b.count("promise") != 0 {
				b.t.Errorf("%s: promised all the same", tc.name)
			}
		})
	}
}

// TestRecruitRecordsAPromotionThatWasNot: the node died between its promotion and the record of it.
func TestRecruitRecordsAPromotionThatWasNot(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.updateGroup(func(g *fsm.Group) {
			g.Epoch, g.Lease, g.LastHolder = epochN(2), fsm.Lease{}, "b"
			g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
		})
		b.local.Lineage[0] = epochN(2)
		b.obs.PG.Timeline, b.obs.PG.Streaming, b.obs.Conf.Upstream = 3, false, ""
	}, func(b *fixture) {
		time.Sleep(time.Second)
		r, err := b.agent.Recruit(context.Background(), epochN(3))
		if err != nil || r.Lineage != epochN(2) {
			b.t.Fatalf("%+v %v", r, err)
		}
		b.assertOrder("promise 1.3", "flushed", "origin 3", "lineage 3=1.2", "submit-promoted {Group:0 Epoch:1.2 Timeline:3 Parent:2")
	})
}

func TestKeepaliveIsWithheldFromASilentSentinel(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { b.sentinelSilent = true })
		time.Sleep(time.Second)
		b.mu.Lock()
		b.keepalives = nil
		b.mu.Unlock()
		time.Sleep(8 * time.Second)
		b.mu.Lock()
		for _, x := range b.keepalives {
			if !x.Epoch.IsZero() {
				b.t.Fatalf("renews epoch %s while the sentinel is silent", x.Epoch)
			}
		}
		resets := b.callTimes["reset"]
		b.mu.Unlock()
		if len(resets) == 0 || resets[0] > 6500*time.Millisecond {
			b.t.Fatalf("killed at %v", resets)
		}
	})
}

// TestFrozenAtTheEndOfTheLease: the sentinel can no longer kill at the end of the lease, and its silence is too young to be
// noticed. PostgreSQL does not outlive the margin.
func TestFrozenAtTheEndOfTheLease(t *testing.T) {
	restarted := func(b *fixture) { asPrimary(b); b.rememberedEpoch, b.leaderSilent = epochN(1), true }
	for name, prepare := range map[string]func(*fixture){"all along": asPrimary, "restarted agent": restarted} {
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
				if resets := b.callTimes["reset"]; len(resets) == 0 || resets[0] < over || resets[0] > over+lease.Margin/2 {
					b.t.Errorf("%s, frozen %v before the end at %v: killed at %v", name, before, over, resets)
				}
			})
		}
	}
}

// TestPromotionOrder: what is written, handed over and told, and when.
func TestPromotionOrder(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.Streaming, b.obs.PG.Settled, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.LastHolder = epochN(2), "b"
				g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
			})
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("configure closed", "lineage 0=1.2", "deadline 1.2", "promote 1.2", "slots", "promoted", "lineage 3=1.2", "submit-promoted")
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) {
				g.Grants[2] = fsm.Grant{Epoch: epochN(2), Holder: "b", Timeline: 3, Parent: 2, Fork: 100}
			})
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("submit-promoted", "configure members", "barrier", "commit 1.2", "submit-sync_confirm")
		if b.count("promote") != 1 {
			b.t.Error("promoted twice")
		}
	})
}

// TestAClaimLeavesThePresentTimeline: what it stands on rested on an older claim.
func TestAClaimLeavesThePresentTimeline(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.Streaming, b.obs.PG.Settled, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
			b.local.Lineage = map[fsm.Timeline]fsm.Epoch{0: epochN(1)}
			grantLeaseToB(b)
		})
		time.Sleep(200 * time.Millisecond)
		b.assertOrder("lineage 0=1.2 2=1.1", "promote 1.2")
	})
}

func TestLineageIsWrittenBeforeFollowing(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.Settled, b.obs.PG.Streaming = true, false
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.Lease.Epoch = epochN(2), epochN(2)
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 100})
			})
		})
		time.Sleep(time.Second)
		b.assertOrder("configure open from= ", "lineage 1=0.0 2=1.1 3=1.2", "configure open from=a 1.2")
	})
}

// TestStartWaitsForTheSentinel: before its first answer nothing is known of PostgreSQL.
func TestStartWaitsForTheSentinel(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("acts without knowing: %v", b.calls)
		}
		b.update(func() { b.sentinelSilent = false })
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("a slow sentinel cost the primary: %v", b.calls)
		}
	})
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(7 * time.Second)
		if b.count("reset") == 0 {
			b.t.Fatal("a sentinel that never answers must be replaced by the end of the lease it remembers")
		}
	})
}

// TestAnOldStateHarmsNothing: a restarted agent reads the log from the beginning.
func TestAnOldStateHarmsNothing(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.state = fsm.NewState() }, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.state = startState()
			b.updateGroup(func(g *fsm.Group) { g.Lease, g.Epoch = fsm.Lease{}, fsm.Epoch{} })
		})
		time.Sleep(time.Second)
		b.update(func() { b.state = startState() })
		time.Sleep(10 * time.Second)
		if b.count("stop")+b.count("reset")+b.count("submit-release") > 0 {
			b.t.Fatalf("an upgrade cost the primary: %v", b.calls)
		}
	})
}

// TestRolesArePutRightByTheLastPrimary only while it is: without the newest state it does not know that.
func TestRolesArePutRightByTheLastPrimary(t *testing.T) {
	for _, knows := range []bool{true, false} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.sentinel = decide.Sentinel{Postmaster: 1}
			b.obs.PG = decide.Postgres{Refuses: true, Why: "no"}
			b.updateGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
			if !knows {
				b.hooks["read"] = func(context.Context) error { return errors.New("no leader") }
			}
		}, func(b *fixture) {
			time.Sleep(time.Second)
			stops, repairs := b.count("stop"), b.count("repair")
			if done := stops > 0 && repairs > 0; done != knows || stops+repairs > 0 && !knows {
				b.t.Errorf("knows %t: %v", knows, b.calls)
			}
		})
	}
}

func TestChangesDoNotStarveKeepalives(t *testing.T) {
	withAgent(t, "a", asPrimary, func(b *fixture) {
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			b.update(func() { b.obs.SetAsideCount++ })
		}
		if n := b.count("keepalive"); n < 18 || n > 60 {
			b.t.Errorf("%d keepalives in 10 s of changes", n)
		}
		synctest.Wait()
	})
}

// TestSteppingDown: a planned stop is clean, what holds it up is ended, and the release says where it ended.
func TestSteppingDown(t *testing.T) {
	demote := func(b *fixture) {
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote, Epoch: epochN(1)} })
		})
	}
	t.Run("in good order", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
		}, func(b *fixture) {
			demote(b)
			time.Sleep(200 * time.Millisecond)
			if b.count("stop") != 1 || b.count("end") != 0 {
				b.t.Errorf("calls %v", b.calls)
			}
			b.assertOrder("stop immediate=false", "ended", "submit-release {Group:0 Epoch:1.1 Reason:its PostgreSQL has ended Timeline:2 LSN:0/63}")
		})
	})
	t.Run("on a timeline of another epoch", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
		}, func(b *fixture) {
			demote(b)
			b.mu.Lock()
			b.local.Lineage = map[fsm.Timeline]fsm.Epoch{2: epochN(0)}
			b.mu.Unlock()
			time.Sleep(200 * time.Millisecond)
			b.assertOrder("submit-release {Group:0 Epoch:1.1 Reason:its PostgreSQL has ended Timeline:0 LSN:0/0}")
		})
	})
	t.Run("held up by a standby that does not confirm the last record", func(t *testing.T) {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.stoppedCleanly = true
			b.hooks["stop"] = hang
		}, func(b *fixture) {
			demote(b)
			time.Sleep(senderGrace)
			if b.count("end") != 0 {
				b.t.Errorf("walsenders had no time to send it: %v", b.calls)
			}
			time.Sleep(2 * shutdownPollInterval)
			if b.count("end") != 1 {
				b.t.Errorf("calls %v", b.calls)
			}
		})
	})
	t.Run("held up", func(t *testing.T) {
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
				b.t.Errorf("walsenders were ended before the last record was written: %v", b.calls)
			}
			time.Sleep(fastShutdownTimeout - senderTimeout)
			if b.count("end") != 1 || b.count("stop") != 1 {
				b.t.Errorf("calls %v", b.calls)
			}
			time.Sleep(time.Second)
			b.assertOrder("stop immediate=false", "end senders", "stop immediate=true", "submit-release {Group:0 Epoch:1.1 Reason:its PostgreSQL has ended Timeline:0 LSN:0/0}")
		})
	})
}

// TestRestartOfAStandby stops it; the rules start it again. A primary refuses.
func TestRestartOfAStandby(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
	}, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Restart(context.Background()); err != nil {
			b.t.Fatal(err)
		}
		time.Sleep(time.Second)
		if b.count("stop") != 1 || b.count("start") == 0 {
			b.t.Errorf("calls %v", b.calls)
		}
	})
	withAgent(t, "b", func(b *fixture) { // it is asked while it works
		asStandby(b)
		b.obs.Conf.Upstream, b.obs.PG.Streaming, b.obs.PG.Settled = "", false, true
		b.hooks["configure"] = func(context.Context) error { time.Sleep(2 * time.Second); return nil }
	}, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Restart(context.Background()); err != nil || time.Since(b.began) < 2*time.Second {
			b.t.Errorf("%v after %s, calls %v", err, time.Since(b.began), b.calls)
		}
	})
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Restart(context.Background()); err == nil || b.count("stop") != 0 {
			b.t.Errorf("%v, calls %v", err, b.calls)
		}
	})
}

// Clients may wait for the word that PostgreSQL lets them in: it is not held back until the next keepalive is due.
func TestOpenIsReportedAtOnce(t *testing.T) {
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
			b.t.Fatalf("beat %d of %d is the first that says open", i, len(b.keepalives))
		}
		opened := b.callTimes["configure"][0] + 900*time.Millisecond
		if late := b.callTimes["keepalive"][i] - opened; late > 10*time.Millisecond {
			b.t.Errorf("said %s late", late)
		}
	})
}

// An open standby is read-only from its promotion until its first synchronous commit. A proxy must not hear "open" in between.
func TestPromotingIsNotOpen(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.hooks["promoted"] = func(context.Context) error { time.Sleep(2 * time.Second); return nil }
	}, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { grantLeaseToB(b); b.obs.Conf.Phase = decide.Open })
		time.Sleep(1900 * time.Millisecond)
		b.mu.Lock()
		defer b.mu.Unlock()
		if r := b.keepalives[len(b.keepalives)-1].Report; r.Role != "primary" || r.Open {
			b.t.Errorf("during the promotion it reports role %s, open %t", r.Role, r.Open)
		}
	})
}

func grantLeaseToB(b *fixture) {
	b.obs.PG.Streaming, b.obs.PG.Settled, b.obs.Conf = false, true, decide.Conf{Phase: decide.Closed}
	b.updateGroup(func(g *fsm.Group) {
		g.Epoch, g.LastHolder = epochN(2), "b"
		g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
		g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
	})
}

// refusingHooks hooks refuse every promotion.
type refusingHooks struct{ noHooks }

func (refusingHooks) PrePromote(context.Context, Topology, fsm.Epoch) error {
	return errors.New("hook pre_promote: exit status 1")
}

// A node whose promotion is refused gives its lease back, after its sentinel can no longer promote under it, and leaves the next to others;
// not where the agent before it made the sentinel refuse.
func TestRefusedPromotionGivesTheLeaseBack(t *testing.T) {
	refuse := func(err error) func(*fixture) {
		return func(b *fixture) {
			b.hooks["promote"] = func(context.Context) error { return fmt.Errorf("%w: exit status 1", err) }
		}
	}
	for _, tc := range []struct {
		name     string
		prepare  func(*fixture)
		promotes bool
		unfit    string
	}{
		{"hook", func(b *fixture) { b.agent.promoter.hooks = refusingHooks{} }, false, "exit status 1"},
		{"watchdog", refuse(ErrIneligible), true, "exit status 1"},
		{"spent", refuse(ErrEpochRefused), true, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withAgent(t, "b", asStandby, func(b *fixture) {
				time.Sleep(time.Second)
				b.update(func() { tc.prepare(b) })
				b.update(func() { grantLeaseToB(b) })
				time.Sleep(50 * time.Millisecond)
				b.assertOrder("renounce 1.2", "submit-release")
				if got := b.count("promote") != 0; got != tc.promotes {
					b.t.Errorf("promoted: %t", got)
				}
				time.Sleep(time.Second)
				if why := b.agent.Snapshot().Report.Conditions.Find(fsm.CannotPromote).Args[0]; tc.unfit == "" && why != "" || !strings.Contains(why, tc.unfit) {
					b.t.Errorf("unfit: %q", why)
				}
			})
		})
	}
}

func TestReinit(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Reinit(context.Background(), ReinitRequest{}); err != nil {
			b.t.Fatal(err)
		}
		time.Sleep(time.Second)
		b.assertOrder("stop immediate=false", "clone a 1.1 prefix=")
	})
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.PG.Streaming = false
	}, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Reinit(context.Background(), ReinitRequest{OneCopy: true}); err == nil || !strings.Contains(err.Error(), "no other node has") {
			b.t.Errorf("one copy of a standby that does not stream: %v", err)
		}
	})
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Reinit(context.Background(), ReinitRequest{}); err == nil || b.count("stop")+b.count("clone") != 0 {
			b.t.Errorf("%v, calls %v", err, b.calls)
		}
	})
}

// TestAnElectionEndsAClone: the primary is lost with its disk while another member is being cloned. What that one had may be all that is left.
func TestAnElectionEndsAClone(t *testing.T) {
	for _, broken := range []bool{false, true} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.hooks["clone"] = hang
		}, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Reinit(context.Background(), ReinitRequest{}); err != nil {
				b.t.Fatal(err)
			}
			time.Sleep(time.Second)
			b.update(func() {
				b.updateGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
				b.sentinel.Postmaster = 0
				if broken { // the clone is on its way into place
					b.local.Unfinished = "unfinished clone"
				}
			})
			if _, err := b.agent.Recruit(context.Background(), epochN(2)); err == nil {
				b.t.Error("recruited without a server")
			}
			time.Sleep(time.Second)
			if started := b.count("start") > 0; started == broken {
				b.t.Errorf("broken %v: %v", broken, b.calls)
			}
		})
	}
}

func TestCloneSource(t *testing.T) {
	s := startState()
	s.Nodes["c"] = fsm.Node{ID: "c", Name: "c", Report: fsm.Report{State: "streaming", Epoch: epochN(1)}}
	s.Nodes["w"] = fsm.Node{ID: "w", Name: "w", Group: 1}
	s.Groups[1] = fsm.Group{ID: 1}
	for _, c := range []struct {
		self, from, want fsm.NodeID
	}{
		{"b", "", "a"},
		{"b", "c", "c"},
		{"c", "b", ""}, // does not stream
		{"b", "b", ""},
		{"b", "w", ""},
		{"b", "nobody", ""},
		{"a", "", ""}, // the primary
		{"w", "", ""}, // its group has none
	} {
		if got, err := ResolveCloneSource(s, c.self, c.from); (err == nil) != (c.want != "") || (err == nil && got.ID != c.want) {
			t.Errorf("%s from %q: %s, %v; want %q", c.self, c.from, got.ID, err, c.want)
		}
	}
}

// TestCloneOpensAStrictGroup: a strict group that nobody else can open lets its members clone before it is open; one that is not
// strict does not.
func TestCloneOpensAStrictGroup(t *testing.T) {
	for _, strict := range []bool{true, false} {
		withAgent(t, "b", func(b *fixture) {
			b.sentinel, b.local, b.obs = decide.Sentinel{}, decide.Local{}, Observation{}
			b.updateGroup(func(g *fsm.Group) {
				g.Strict, g.Sync = strict, fsm.Sync{Pairs: []fsm.Pair{fsm.NewPair(1, "b")}}
			})
			b.hooks["clone"] = hang
		}, func(b *fixture) {
			time.Sleep(time.Second)
			if got := b.count("clone") == 1; got != strict {
				b.t.Errorf("strict %t: clones %d times, calls %v", strict, b.count("clone"), b.calls)
			}
		})
	}
}

// TestStoppedBeforeTheFirstAnswer: an agent that is ended while it starts, before its sentinel has answered, leaves PostgreSQL alone.
func TestStoppedBeforeTheFirstAnswer(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		synctest.Wait()
		b.stop()
		synctest.Wait()
		if n := b.count("reset"); n > 0 {
			t.Errorf("it killed PostgreSQL: %v", b.calls)
		}
	})
}
