package agent

import (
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
		want    string // want is the expected call, or empty.
	}{
		{"on the primary", "a", func(b *fixture) { asPrimary(b); withSlot(b) }, "keep-slots a of a"},
		{"on a standby", "b", func(b *fixture) { asStandby(b); withSlot(b) }, "keep-slots b of a"},
		{"none are wanted", "a", asPrimary, ""},
		{"a failover slot of a former primary", "b", func(b *fixture) {
			asStandby(b)
			b.obs.Slots = []decide.ObservedSlot{{Name: "foreign", Type: fsm.Logical, Failover: true}}
		}, "keep-slots b of a"},
		{"a user's physical slot", "b", func(b *fixture) {
			asStandby(b)
			b.obs.Slots = []decide.ObservedSlot{{Name: "foreign", Type: fsm.Physical}}
		}, ""},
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
					t.Errorf("reconciled the slots %d times: %v", n, b.calls)
				}
				if tc.want != "" {
					b.assertOrder(tc.want)
				}
			})
		})
	}
}

func TestCreatedSlotIsRecorded(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		withSlot(b)
		b.createdSlots = []string{"archive"}
	}, func(b *fixture) {
		time.Sleep(slotInterval + time.Second)
		synctest.Wait()
		b.assertOrder("keep-slots", "submit-slot_created {Group:0 Name:archive}")
	})
}
