package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPromotionMarksUnsafeSlots(t *testing.T) {
	const pg15, pg17 = 150004, 170002
	crash, shutdown := Expire{0, ep(1)}, releasedAt(1, 2)
	acceptLoss := func(to NodeID) Command {
		return OperationPut{Operation: Operation{ID: "op", Kind: Failover, To: to, AcceptLoss: true}}
	}
	toA, toB := grantTo("a", 1, "b"), grantTo("b", 1, "c")
	for _, tc := range []struct {
		name     string
		version  int
		commands []Command
		want     LSN // 0: the slot is safe
	}{
		{"failover", pg15, []Command{crash, toB, promotedAt(2, 2, 400)}, 400},
		{"failover, version unknown", 0, []Command{crash, toB, promotedAt(2, 2, 400)}, 400},
		{"grant without a promotion", pg15, []Command{crash, toB}, 0},
		{"switchover", pg15, []Command{shutdown, toB, promotedAt(2, 2, 600)}, 0},
		{"standby without the shutdown checkpoint", pg15, []Command{shutdown, toB, promotedAt(2, 2, 500)}, 500},
		{"restart", pg15, []Command{shutdown, toA, promotedAt(2, 2, 600)}, 0},
		{"crash restart", pg15, []Command{crash, toA, promotedAt(2, 2, 400)}, 0},
		{
			"crash restart after another node's failed promotion", pg15,
			[]Command{crash, toB, Expire{0, ep(2)}, grantTo("a", 2, "b"), promotedAt(3, 2, 400)},
			0,
		},
		{
			"failover just after a switchover", pg15,
			[]Command{shutdown, toB, promotedAt(2, 2, 600), Expire{0, ep(2)}, grantTo("c", 2), promotedAt(3, 2, 600)},
			600,
		},
		{
			"two failovers", pg15,
			[]Command{crash, toB, promotedAt(2, 2, 400), Expire{0, ep(2)}, grantTo("c", 2), promotedAt(3, 3, 900)},
			400,
		},
		{"restored copy on the same node", pg15, []Command{shutdown, toA, promotedAt(2, 7, 200)}, 200},
		{"same node with accepted loss", pg15, []Command{crash, acceptLoss("a"), toA, promotedAt(2, 2, 400)}, 400},
		{
			"same node while the synchronous set is unknown", pg15,
			[]Command{MaintenanceSet{On: true}, MaintenanceSet{Primary: "b"}, toA, promotedAt(2, 2, 400)},
			400,
		},
		{"17: failover", pg17, []Command{crash, toB, promotedAt(2, 2, 400)}, 0},
		{
			"17: failover of a slot without the flag", pg17,
			[]Command{SlotsObserved{Epoch: ep(1), Slots: []Slot{cdcSlot}}, crash, toB, promotedAt(2, 2, 400)},
			400,
		},
		{"17: accepted loss", pg17, []Command{crash, acceptLoss("b"), toB, promotedAt(2, 2, 400)}, 400},
		{
			"17: accepted loss, and a second attempt to promote", pg17,
			[]Command{crash, acceptLoss("b"), toB, Expire{0, ep(2)}, grantTo("b", 2, "c"), promotedAt(3, 2, 400)},
			400,
		},
		{
			"17: asynchronous",
			pg17,
			[]Command{setGroup("mode", "off"), crash, grantTo("b", 1), promotedAt(2, 2, 400)},
			400,
		},
		{
			"17: trusted directory", pg17,
			[]Command{MaintenanceSet{On: true}, MaintenanceSet{Primary: "b"}, toB, promotedAt(2, 2, 400)},
			400,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			before := stateWithSlots(t, tc.version)
			s, res := applyAll(t, before, tc.commands...)
			logical, physical := s.Groups[0].Slots[0], s.Groups[0].Slots[1]
			var got LSN
			if logical.IsUnsafe() {
				got = logical.Unsafe.LSN
			}
			require.True(t, res.OK, res)
			require.Equal(t, tc.want, got)
			require.False(t, physical.IsUnsafe(), physical)
			require.False(t, before.Groups[0].Slots[0].IsUnsafe())
		})
	}
}

func TestUnsafeSlotStaysReportedUntilCleared(t *testing.T) {
	unsafe, _ := applyAll(t, stateWithSlots(t, 150004), Expire{0, ep(1)}, grantTo("b", 1, "c"), promotedAt(2, 2, 400))
	for name, commands := range map[string][]Command{
		"reset":        {SlotPut{Slot: cdcSlot, Reset: true}},
		"drop and add": {SlotDrop{0, "cdc"}, SlotPut{Slot: cdcSlot}},
	} {
		if s, _ := applyAll(t, unsafe, commands...); !s.Groups[0].Slots[0].AwaitsReplacement() {
			t.Errorf("%s: %+v", name, s.Groups[0].Slots[0])
		}
	}
	_, res := applyAll(t, unsafe, SlotClearUnsafe{Name: "cdc", Epoch: ep(1)})
	if !strings.Contains(res.Reason, "unsafe again") {
		t.Errorf("the report of a later failover was cleared: %+v", res)
	}
	if s, _ := applyAll(t, unsafe, SlotClearUnsafe{Name: "cdc", Epoch: ep(2)}); s.Groups[0].Slots[0].IsUnsafe() {
		t.Error("the report was not cleared")
	}
}

func TestAdoptingManuallyPromotedServerMarksUnsafeSlots(t *testing.T) {
	adopt := grantTo("b", 1, "c")
	adopt.Adopt = 3
	s, res := applyAll(t, stateWithSlots(t, 170002), MaintenanceSet{On: true}, MaintenanceSet{Primary: "b"}, adopt)
	if !res.OK || !s.Groups[0].Slots[0].IsUnsafe() {
		t.Errorf("%+v: slot %+v", res, s.Groups[0].Slots[0])
	}
}
