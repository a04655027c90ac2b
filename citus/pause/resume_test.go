package pause_test

import (
	"maps"
	"testing"

	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestAbortedSwitchoverDiscardsStagedRows checks that the address written for a candidate is discarded if the
// switchover does not promote that candidate, and that clients stay paused until the end.
func TestAbortedSwitchoverDiscardsStagedRows(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.CreateItems(100)
	before, send := f.CheckMetadata(), f.OpenClients(citustest.AppDB, 0, 2)
	for i, c := range []struct {
		name          string
		next          plan.Addr
		fails, cancel bool
	}{
		{name: "cancelled", next: plan.Addr{Host: "127.0.0.9", Port: 9}, cancel: true},
		{name: "another node wins", next: plan.Addr{Host: "127.0.0.9", Port: 9}},
		{name: "the statement fails", next: plan.Addr{Host: "no\x00text", Port: 9}, fails: true},
	} {
		h := f.PauseClients(1, pause.Options{})
		if err := h.Stage(f.WantsWith(), c.next); (err != nil) != c.fails {
			t.Fatalf("%s: %v", c.name, err)
		}
		ws := send(1000 * (i + 1))
		checkAllBlocked(t, ws)
		if c.cancel {
			h.Cancel()
		} else if _, err := h.Resume(t.Context(), f.WantsWith()); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		checkAllSucceed(t, ws)
		f.ReconcileUntilSynced()
		if now := f.CheckMetadata(); !maps.Equal(now, before) {
			t.Errorf("%s: rows %v, want %v", c.name, now, before)
		}
	}
}
