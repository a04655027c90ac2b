package pause_test

import (
	"maps"
	"testing"

	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/soak"
)

// Rows that were staged for a candidate do not outlive a switchover that ends otherwise, and clients wait all the time.
func TestStageInVain(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 2)
	f.Items(100)
	before, send := f.Agreed(), f.Waiters(citustest.AppDB, 0, 2)
	for i, c := range []struct {
		name          string
		next          plan.Addr
		fails, cancel bool
	}{
		{name: "cancelled", next: plan.Addr{Host: "127.0.0.9", Port: 9}, cancel: true},
		{name: "another node wins", next: plan.Addr{Host: "127.0.0.9", Port: 9}},
		{name: "the statement fails", next: plan.Addr{Host: "no\x00text", Port: 9}, fails: true},
	} {
		h := f.Hold(1, pause.Options{})
		if err := h.Stage(f.Wanting(), c.next); (err != nil) != c.fails {
			t.Fatalf("%s: %v", c.name, err)
		}
		ws := send(1000 * (i + 1))
		allWait(t, ws)
		if c.cancel {
			h.Cancel()
		} else if _, err := h.Resume(t.Context(), f.Wanting()); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		allPass(t, ws)
		f.Settle()
		if now := f.Agreed(); !maps.Equal(now, before) {
			t.Errorf("%s: rows %v, want %v", c.name, now, before)
		}
	}
}
