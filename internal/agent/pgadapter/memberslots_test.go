package pgadapter

import (
	"slices"
	"testing"
	"time"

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

func TestFindOldestNeededLSN(t *testing.T) {
	epoch := testTopology().Group.Epoch
	for name, tc := range map[string]struct {
		report fsm.Report
		absent []fsm.NodeID
		want   fsm.LSN
	}{
		"lagging":             {report: fsm.Report{State: fsm.StateStreaming, Epoch: epoch, Receive: 40}, want: 40},
		"ahead":               {report: fsm.Report{State: fsm.StateStreaming, Epoch: epoch, Receive: 200}, want: 100},
		"in an old epoch":     {report: fsm.Report{State: fsm.StateStreaming, Receive: 40}},
		"stopped":             {report: fsm.Report{State: fsm.StateStopped}},
		"absent for too long": {absent: []fsm.NodeID{third}, want: 100},
		"cloning":             {report: fsm.Report{State: fsm.StateCloning}, want: 100},
	} {
		topology := testTopology()
		topology.Group.Lease.Holder = other
		topology.Members = []fsm.Node{member(self), member(other), {ID: third, Report: tc.report}}
		topology.Absent = tc.absent
		topology.SlotsTTL = time.Hour
		var tracker retentionTracker
		if got := tracker.findOldestNeededLSN(topology, 100, time.Now()); got != tc.want {
			t.Errorf("a standby that is %s needs WAL from %d, want %d", name, got, tc.want)
		}
		if tracker.findOldestNeededLSN(topology, 100, time.Now().Add(time.Hour)) == 0 {
			t.Errorf("a standby that is %s holds the slot back beyond member_slots_ttl", name)
		}
	}
}
