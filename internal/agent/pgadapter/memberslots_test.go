package pgadapter

import (
	"slices"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
)

func TestMemberSlotsDiffer(t *testing.T) {
	slot := func(id fsm.NodeID, active bool, status string) pgmanager.Slot {
		return pgmanager.Slot{Name: pgformat.SlotName(member(id)), Type: "physical", Active: active, WALStatus: status}
	}
	want := memberSlots(testTopology())
	for name, tc := range map[string]struct {
		want  []string
		slots []pgmanager.Slot
		wrong bool
	}{
		"all present": {
			want, []pgmanager.Slot{slot(other, true, "reserved"), slot(third, false, "reserved")}, false,
		},
		"one missing": {want, []pgmanager.Slot{slot(other, true, "reserved")}, true},
		"one lost": {
			want, []pgmanager.Slot{slot(other, true, "reserved"), slot(third, false, "lost")}, true,
		},
		"unwanted and inactive": {
			want, []pgmanager.Slot{slot(other, true, ""), slot(third, true, ""), slot(self, false, "")}, true,
		},
		"unwanted and active": {
			want, []pgmanager.Slot{slot(other, true, ""), slot(third, true, ""), slot(self, true, "")}, false,
		},
		"the user's own": {
			want, []pgmanager.Slot{slot(other, true, ""), slot(third, true, ""), {Name: "cdc", Type: "logical"}}, false,
		},
		"standby, none":                          {nil, nil, false},
		"standby, left from its time as primary": {nil, []pgmanager.Slot{slot(other, false, "reserved")}, true},
	} {
		if got := memberSlotsDiffer(tc.want, pgmanager.Observation{Slots: tc.slots}); got != tc.wrong {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestAbsentMembersHaveNoSlot(t *testing.T) {
	r := testTopology()
	if got := memberSlots(r); !slices.Equal(got, []string{"m_db2_bbbbbbbb", "m_db3_cccccccc"}) {
		t.Errorf("unexpected slots: %v", got)
	}
	r.Absent = []fsm.NodeID{third}
	if got := memberSlots(r); !slices.Equal(got, []string{pgformat.SlotName(member(other))}) {
		t.Errorf("unexpected slots with an absent member: %v", got)
	}
}
