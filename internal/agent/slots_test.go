package agent

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func withSlot(b *fixture) {
	b.updateGroup(func(g *fsm.Group) { g.Slots = []fsm.Slot{{Name: "archive", Type: fsm.Physical}} })
}

func TestPermanentSlotsAreKept(t *testing.T) {
	for _, tc := range []struct {
		name    string
		self    fsm.NodeID
		prepare func(*fixture)
		want    string // empty: nothing
	}{
		{"on the primary", "a", func(b *fixture) { asPrimary(b); withSlot(b) }, "keep-slots a of a"},
		{"on a standby", "b", func(b *fixture) { asStandby(b); withSlot(b) }, "keep-slots b of a"},
		{"none are wanted", "a", asPrimary, ""},
		{"a failover slot of a former primary", "b", func(b *fixture) {
			asStandby(b)
			b.obs.Slots = []decide.SlotSeen{{Name: "theirs", Failover: true}}
		}, "keep-slots b of a"},
		{"somebody's slot", "b", func(b *fixture) { asStandby(b); b.obs.Slots = []decide.SlotSeen{{Name: "theirs"}} }, ""},
		{"not streaming", "b", func(b *fixture) { asStandby(b); withSlot(b); b.obs.PG.Streaming = false }, ""},
		{"not open yet", "a", func(b *fixture) {
			asPrimary(b)
			withSlot(b)
			b.updateGroup(func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} })
			b.hooks["barrier"] = hang
		}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withAgent(t, tc.self, tc.prepare, func(b *fixture) {
				time.Sleep(2*slotInterval + time.Second)
				synctest.Wait()
				if n := b.count("keep-slots"); (n > 0) != (tc.want != "") || n > 3 {
					t.Errorf("looked %d times: %v", n, b.calls)
				}
				if tc.want != "" {
					b.assertOrder(tc.want)
				}
			})
		})
	}
}

func TestWhatIsMadeIsRecorded(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); withSlot(b); b.createdSlots = []string{"archive"} }, func(b *fixture) {
		time.Sleep(slotInterval + time.Second)
		synctest.Wait()
		b.assertOrder("keep-slots", "submit-slot_made {Group:0 Name:archive}")
	})
}

// TestAbsentMembersLoseTheirSlots: only by the leader's word, and not before the agent itself has watched for so long.
func TestAbsentMembersLoseTheirSlots(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.state.Cluster.Settings.MemberSlotsTTL = 5 * time.Minute
		b.present = []fsm.NodeID{"a", "b"}
	}, func(b *fixture) {
		ttl := b.state.Cluster.Settings.MemberSlotsTTL
		absent := func() (out []fsm.NodeID) {
			synctest.Wait()
			s := b.agent.cfg.Control.State()
			return b.agent.control.topology(s).Absent
		}
		time.Sleep(2 * ttl)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, whom the leader hears of", got)
		}
		b.update(func() { b.present = []fsm.NodeID{"a"} })
		time.Sleep(ttl - time.Minute)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent too early", got)
		}
		time.Sleep(2 * time.Minute)
		if got := fmt.Sprint(absent()); got != "[b]" {
			t.Fatalf("%s are absent, want b", got)
		}
		if got := b.agent.MissingMembers(); len(got) != 1 || got["b"] < ttl {
			t.Fatalf("the leader misses %v, want b", got)
		}
		b.update(func() { b.present = []fsm.NodeID{"a", "b"} })
		time.Sleep(time.Second)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, who are back", got)
		}
		if got := b.agent.MissingMembers(); len(got) != 0 {
			t.Fatalf("the leader misses %v, who are back", got)
		}
		b.update(func() { b.present = nil }) // a leader that lists no members
		time.Sleep(2 * ttl)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, of whom the leader says nothing", got)
		}
	})
}

func TestNewLeaderMissesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p presenceTracker
		members := []fsm.Node{{ID: "b"}}
		p.update([]fsm.NodeID{"a", "b"})
		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"}) // it has yet to hear from b
		time.Sleep(time.Second)
		if len(p.missing(members)) > 0 {
			t.Error("b is missed after one answer")
		}
		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"})
		if len(p.missing(members)) == 0 {
			t.Error("b is never missed")
		}
	})
}

func TestUnreadySlotsGoBeforeAnybodyComes(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.updateGroup(func(g *fsm.Group) {
			g.Epoch, g.LastHolder, g.Lease = epochN(2), "b", fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
			g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
		})
		b.obs.PG.Settled, b.obs.PG.Streaming, b.obs.Conf = true, false, decide.Conf{Phase: decide.Closed}
	}, func(b *fixture) {
		time.Sleep(time.Second)
		synctest.Wait()
		b.assertOrder("drop-unready", "promote", "promoted", "slots", "submit-promoted")
	})
}

// TestAStrictPrimaryIsRewoundTo: it cannot open before the former primary is back, which has something to take back first.
func TestAStrictPrimaryIsRewoundTo(t *testing.T) {
	for _, strict := range []bool{true, false} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.updateGroup(func(g *fsm.Group) {
				g.Strict, g.Epoch, g.Lease.Epoch, g.Lease.Instance = strict, epochN(2), epochN(2), "ia"
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 90})
				g.Sync.Pairs = append(g.Sync.Pairs, fsm.NewPair(1, "b"))
			})
			b.local.Promise = epochN(2)
			b.obs.PG.Settled, b.obs.PG.Streaming, b.obs.Conf = true, false, decide.Conf{Phase: decide.Closed}
			b.hooks["rewind"] = hang
		}, func(b *fixture) {
			time.Sleep(3 * time.Second)
			synctest.Wait()
			if got := b.count("rewind") > 0; got != strict {
				t.Errorf("strict %v: %v", strict, b.calls)
			}
		})
	}
}

func TestAStandbyIsNotStoppedForACloneThatDoesNotFit(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.PG.Streaming, b.obs.PG.WALRemoved = false, true
		b.hooks["room"] = func(context.Context) error { return errors.New("not enough room") }
	}, func(b *fixture) {
		time.Sleep(5 * time.Second)
		synctest.Wait()
		if b.count("room") == 0 || b.count("stop") > 0 || b.count("clone") > 0 {
			t.Errorf("%v", b.calls)
		}
		if p := b.agent.Snapshot().Plan; p.Rule != "R126" || p.Reason == "" {
			t.Errorf("explain shows %+v", p)
		}
		b.update(func() { delete(b.hooks, "room") })
		time.Sleep(15 * time.Second)
		synctest.Wait()
		b.assertOrder("room a", "stop", "clone a") // asked again
	})
}
