package decide

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestPlanSlotsAfterFailover(t *testing.T) {
	reset := cdc
	reset.Unsafe = &fsm.SlotFork{Epoch: ep(2), LSN: 5}
	primary := func(wanted fsm.Slot, here ...SlotSeen) SlotView {
		return SlotView{Primary: true, Wanted: wants(wanted), Here: here}
	}
	standby := func(at fsm.LSN) SlotView {
		return SlotView{
			Wanted: wants(made(cdc)), Here: seenSlots(slot(cdc, at)), There: seenSlots(slot(cdc, 9)), Replayed: 20,
		}
	}
	withoutDatabase := primary(made(cdc))
	withoutDatabase.Databases = []string{"postgres"}
	for _, tc := range []struct {
		name string
		view SlotView
		want string
	}{
		{"an unsafe slot is kept", primary(made(reset), slot(cdc, 5)), ""},
		{"a reset drops it", primary(reset, slot(cdc, 5)), "S190"},
		{"a reset waits for the consumer", primary(reset, slot(cdc, 5, active)), "S185"},
		{"the report ends when the slot is gone", primary(reset), "S180"},
		{"the database was dropped", withoutDatabase, "S210"},
		{"a copy is ahead of replay and of the primary", standby(30), "S335"},
		{"a copy is ahead of a restarted primary only", standby(15), ""},
	} {
		var rules []string
		for _, step := range PlanSlots(tc.view) {
			rules = append(rules, step.Rule)
		}
		if got := strings.Join(rules, " "); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestStandbyExpectsNoCopyOfALostSlot(t *testing.T) {
	v := SlotView{Version: 150004, Wanted: wants(made(cdc))}
	if v.LostOnPrimary = GoneSlots(v); CheckSlotCopies(v).Code != "" {
		t.Error(CheckSlotCopies(v))
	}
	v.There = seenSlots(slot(cdc, 5))
	if v.LostOnPrimary = GoneSlots(v); CheckSlotCopies(v).Code == "" {
		t.Error("the missing copy is not reported")
	}
}

func TestLastServedGrant(t *testing.T) {
	type lineage = map[fsm.Timeline]fsm.Epoch
	g := fsm.Group{Grants: []fsm.Grant{
		{Epoch: ep(1), Holder: "a", Timeline: 2},
		{Epoch: ep(2), Holder: "b", Timeline: 3},
		{Epoch: ep(3), Holder: "c"},
		{Epoch: ep(4), Holder: "b"},
	}}
	for _, tc := range []struct {
		name    string
		lineage lineage
		want    fsm.Epoch
	}{
		{"never followed the last primary", lineage{2: ep(1)}, ep(1)},
		{"followed the last primary", lineage{2: ep(1), 3: ep(2)}, ep(2)},
		{"claimed a grant and released it", lineage{0: ep(3), 2: ep(1), 3: ep(2)}, ep(2)},
		{"crashed before it stored its own timeline", lineage{0: ep(2), 2: ep(1)}, ep(2)},
	} {
		if got := LastServedGrant(g, tc.lineage).Epoch; got != tc.want {
			t.Errorf("%s: epoch %s, want %s", tc.name, got, tc.want)
		}
	}
}

func TestSlotIsNotCopiedWithoutItsWAL(t *testing.T) {
	at := func(restart fsm.LSN) []SlotSeen {
		s := slot(cdc, 50)
		s.Restart = restart
		return seenSlots(s)
	}
	for name, tc := range map[string]struct {
		here, there []SlotSeen
		want        SlotDo
	}{
		"the slot begins before the standby's WAL": {nil, at(15), ""},
		"the consumer has advanced":                {nil, at(16), SlotCopy},
		"a copy begins before the standby's WAL":   {at(15), at(40), SlotDrop},
		"a copy has its WAL":                       {at(16), at(40), ""},
	} {
		view := SlotView{Wanted: wants(made(cdc)), Here: tc.here, There: tc.there, Replayed: 60, OldestWAL: 16}
		var got SlotDo
		for _, step := range PlanSlots(view) {
			got = step.Do
		}
		if got != tc.want {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}
