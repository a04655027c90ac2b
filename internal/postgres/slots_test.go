package postgres

import (
	"testing"
	"time"
)

// The standbys of a group do not restart for slots at the same time, or repeatedly.
func TestStandbysTakeTurns(t *testing.T) {
	r := testTopology()
	r.Group.Lease.Holder = other
	p := &SlotManager{}
	if p.needsRestart(r) {
		t.Error("nothing is lacking")
	}
	p.setMissing([]string{"cdc"})
	if !p.needsRestart(r) {
		t.Error("the first standby waits")
	}
	r.Self = third
	if p.needsRestart(r) {
		t.Error("the second does not wait")
	}
	p.missingSince = time.Now().Add(-slotRestartStagger)
	if !p.needsRestart(r) {
		t.Error("the second waits for ever")
	}
	p.lastCopy = time.Now()
	if p.needsRestart(r) {
		t.Error("again at once")
	}
}
