package pgadapter

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// TestSlotRestartsAreStaggered checks that the standbys of a group do not restart for missing slots at the same time,
// or repeatedly.
func TestSlotRestartsAreStaggered(t *testing.T) {
	r := testTopology()
	r.Group.Lease.Holder = other
	p := &SlotManager{}
	if p.needsRestart(r) {
		t.Error("a restart is requested although no slot is missing")
	}
	p.setMissing([]string{"cdc"})
	if !p.needsRestart(r) {
		t.Error("the first standby does not restart immediately")
	}
	r.Self = third
	if p.needsRestart(r) {
		t.Error("the second standby does not wait for its turn")
	}
	p.missingSince = time.Now().Add(-slotRestartStagger)
	if !p.needsRestart(r) {
		t.Error("the second standby does not restart when its turn has come")
	}
	p.lastCopy = time.Now()
	if p.needsRestart(r) {
		t.Error("the standby restarts again right after copying the slots")
	}
}

func TestShortLivedSlotIsNotCopied(t *testing.T) {
	m := &SlotManager{}
	copies := []decide.SlotStep{{Slot: fsm.Slot{Name: "cdc"}, Delay: time.Hour}}
	require.Empty(t, m.listDueCopies(copies))
	m.absentSince["cdc"] = time.Now().Add(-time.Hour)
	require.Equal(t, []string{"cdc"}, m.listDueCopies(copies))
	require.Empty(t, m.listDueCopies(nil))
	require.Empty(t, m.listDueCopies(copies), "a new slot has inherited the age of a dropped one")
	m.requestedAt = time.Now().Add(time.Hour)
	require.Equal(t, []string{"cdc"}, m.listDueCopies(copies), "a switchover has to wait for the delay")
}
