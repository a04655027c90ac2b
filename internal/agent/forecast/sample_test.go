package forecast

import (
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestWraparoundThresholds(t *testing.T) {
	const million = 1_000_000
	var normal fsm.WraparoundCode
	for _, tc := range []struct {
		age, freezeMaxAge int64
		want              fsm.WraparoundCode
	}{
		{1000, 100_000, normal},
		{600 * million, 200 * million, normal}, // A long autovacuum is in progress on a busy server.
		{700 * million, 200 * million, fsm.IDsOld},
		{1500 * million, 200 * million, fsm.IDsNearLimit},
		{1600 * million, 1500 * million, normal},
		{2010 * million, 2000 * million, normal},
		{2050 * million, 2000 * million, fsm.IDsOld},
		{2_144_483_000, 2000 * million, fsm.IDsNearLimit},
		{2_144_483_647, 200 * million, fsm.IDsExhausted},
	} {
		age := IDAge{"app", tc.age, tc.freezeMaxAge}
		var want fsm.Conditions
		multixacts := tc.want
		if tc.want.Code() == fsm.IDsExhausted.Code() {
			multixacts = fsm.MultixactsExhausted
		}
		if tc.want.With != nil {
			want.Add(tc.want.With("app", false, "slot", "cdc"), multixacts.With("app", true, "", ""))
		}
		got := Sample{Transactions: age, Multixacts: age, Blocker: Blocker{"slot", "cdc"}}.CheckWraparound()
		if !slices.Equal(got, want) {
			t.Errorf("%+v: got %q, want %q", age, got, want)
		}
	}
}

func TestSlotThresholds(t *testing.T) {
	const gb = 1 << 30
	type slot = decide.ObservedSlot
	roomy := Sample{FreeBytes: 100 * gb, SlotWALLimit: -1, OldSlots: []string{"old"}}
	limited := Sample{FreeBytes: 100 * gb, SlotWALLimit: 10 * gb}
	for _, tc := range []struct {
		sample Sample
		slot   slot
		want   fsm.Condition
	}{
		{roomy, slot{Name: "cdc", Retained: 40 * gb}, fsm.Condition{}},
		{roomy, slot{Name: "cdc", Retained: 50 * gb}, fsm.SlotFillsDisk.With("cdc", false)},
		{roomy, slot{Name: "m_a", Retained: 50 * gb}, fsm.SlotFillsDisk.With("m_a", true)},
		{roomy, slot{Name: "cdc", Retained: 50 * gb, Active: true}, fsm.Condition{}},
		{roomy, slot{Name: "cdc", Retained: 50 * gb, WALStatus: "lost"}, fsm.Condition{}},
		{roomy, slot{Name: "citus_shard_move_slot_1", Retained: 50 * gb}, fsm.Condition{}},
		{roomy, slot{Name: "old"}, fsm.SlotBlocksVacuum.With("old", false)},
		{limited, slot{Name: "cdc", Retained: 4 * gb}, fsm.Condition{}},
		{limited, slot{Name: "cdc", Retained: 5 * gb}, fsm.SlotNearLimit.With("cdc", false)},
		{Sample{}, slot{Name: "cdc", Retained: 16 << 20}, fsm.Condition{}}, // Other files have filled the disk.
		{Sample{FreeBytes: -1, SlotWALLimit: -1}, slot{Name: "cdc", Retained: 50 * gb}, fsm.Condition{}},
	} {
		var want fsm.Conditions
		want.Add(tc.want)
		if got := tc.sample.CheckSlots([]slot{tc.slot}); !slices.Equal(got, want) {
			t.Errorf("%+v with %+v: got %q, want %q", tc.slot, tc.sample, got, want)
		}
	}
}

func TestOldSampleExpires(t *testing.T) {
	for age, want := range map[time.Duration]bool{2 * sampleInterval: true, 2 * maxSampleAge: false} {
		s := Sampler{latest: &Sample{}, latestAt: time.Now().Add(-age)}
		if got := s.Latest() != nil; got != want {
			t.Errorf("a sample with age %s is returned: %t", age, got)
		}
	}
}
