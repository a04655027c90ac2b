package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestCloneBeforeStrictGroupOpens checks that a member is cloned before the primary accepts clients only in strict
// synchronous mode, where the primary may be waiting for that member.
func TestCloneBeforeStrictGroupOpens(t *testing.T) {
	for _, strict := range []bool{true, false} {
		withAgent(t, "b", func(b *fixture) {
			b.sentinel, b.local, b.obs = decide.Sentinel{}, decide.Local{}, Observation{}
			b.updateGroup(func(g *fsm.Group) {
				g.Strict, g.Sync = strict, fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b")}}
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

// TestRewindBeforeStrictGroupOpens checks that a former primary is rewound before the new primary accepts clients only
// in strict synchronous mode, where the new primary may be waiting for it.
func TestRewindBeforeStrictGroupOpens(t *testing.T) {
	for _, strict := range []bool{true, false} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.updateGroup(func(g *fsm.Group) {
				g.Strict, g.Epoch, g.Lease.Epoch, g.Lease.Instance = strict, epochN(2), epochN(2), "ia"
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 90})
				g.Sync.Sets = append(g.Sync.Sets, fsm.NewSyncSet(1, "b"))
			})
			b.local.Promise = epochN(2)
			b.obs.PG.ReplayComplete, b.obs.PG.Streaming, b.obs.Conf = true, false, decide.Conf{Phase: decide.Closed}
			b.hooks["rewind"] = hang
		}, func(b *fixture) {
			time.Sleep(3 * time.Second)
			synctest.Wait()
			if got := b.count("rewind") > 0; got != strict {
				t.Errorf("strict %v: %v", strict, b.calls)
			}
			if snapshot := b.agent.Snapshot(); strict && snapshot.View.PG.Reachable {
				t.Error("the server is stopped for the rewind, but would pass the health checks of a standby")
			}
		})
	}
}

func TestAStandbyIsNotStoppedForACloneThatDoesNotFit(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.PG.Streaming, b.obs.PG.WALRemoved = false, true
		b.hooks["check-space"] = func(context.Context) error { return errors.New("not enough space") }
	}, func(b *fixture) {
		time.Sleep(5 * time.Second)
		synctest.Wait()
		if b.count("check-space") == 0 || b.count("stop") > 0 || b.count("clone") > 0 {
			t.Errorf("want a check of the free space, and no stop or clone: %v", b.calls)
		}
		if p := b.agent.Snapshot().Plan; p.Rule != "R126" || p.Reason.IsZero() {
			t.Errorf("explain shows %+v", p)
		}
		b.update(func() { delete(b.hooks, "check-space") })
		time.Sleep(15 * time.Second)
		synctest.Wait()
		b.assertOrder("check-space a", "stop", "clone a") // The free space is checked again.
	})
}

// TestComparisonDecidesOnClone gives a standby an unrecorded timeline with the number of the primary's.
func TestComparisonDecidesOnClone(t *testing.T) {
	for _, c := range []struct {
		name                 string
		answer               error
		wait                 time.Duration
		isRecorded, isCloned bool
	}{
		{"the same WAL", nil, time.Second, true, false},
		{"other WAL", ErrWALMismatch, time.Second, false, true},
		{"no answer yet", errSilent, comparisonTimeout / 2, false, false},
		{"no answer for long", errSilent, 2 * comparisonTimeout, false, true},
	} {
		withAgent(t, "b", func(b *fixture) {
			onUnrecordedTimeline(b)
			b.hooks["compare"] = func(context.Context) error { return c.answer }
		}, func(b *fixture) {
			time.Sleep(c.wait)
			synctest.Wait()
			if isRecorded := b.local.Lineage[3] == epochN(2); isRecorded != c.isRecorded {
				t.Errorf("%s: the lineage is %v", c.name, b.local.Lineage)
			}
			if isCloned := b.count("clone") > 0; isCloned != c.isCloned {
				t.Errorf("%s: %v", c.name, b.calls)
			}
		})
	}
}

// TestComparisonWithFormerPrimaryIsIgnored ends the primary's epoch while it answers. Its WAL may be another's by then.
func TestComparisonWithFormerPrimaryIsIgnored(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		onUnrecordedTimeline(b)
		b.hooks["compare"] = func(context.Context) error {
			b.update(func() { b.updateGroup(func(g *fsm.Group) { g.Epoch, g.Lease = epochN(3), fsm.Lease{} }) })
			return nil
		}
	}, func(b *fixture) {
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if _, isRecorded := b.local.Lineage[3]; isRecorded || b.count("compare") == 0 {
			t.Errorf("the lineage is %v after %v", b.local.Lineage, b.calls)
		}
	})
}

func onUnrecordedTimeline(b *fixture) {
	asStandby(b)
	b.updateGroup(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch, g.Sync.Confirmed = epochN(2), epochN(2), epochN(2)
		g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 90})
	})
	b.obs.PG.Timeline, b.obs.PG.ReplayComplete, b.obs.PG.Streaming = 3, true, false
	b.obs.Conf = decide.Conf{Phase: decide.Closed}
	b.hooks["clone"] = hang
}

func TestCloneIsRecordedOnce(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.local.Unfinished = "unfinished rewind"
		b.hooks["clone"] = func(context.Context) error { return errors.New("connection lost") }
	}, func(b *fixture) {
		time.Sleep(time.Minute)
		synctest.Wait()
		if b.count("clone") < 2 || b.count("submit-record_clone") != 1 {
			t.Errorf("want one history entry for several attempts: %v", b.calls)
		}
	})
}
