package env

import "testing"

// TestFencingTermsIncrease checks that the fencing token keeps increasing across disaster recoveries. A recovery
// restarts the Raft terms, but the databases remember the earlier tokens.
func TestFencingTermsIncrease(t *testing.T) {
	rising := []uint64{
		fencingTerm(0, 1), fencingTerm(1, 2), fencingTerm(1, 900), fencingTerm(2, 1), fencingTerm(2, 2),
		fencingTerm(3, 1),
	}
	for i := 1; i < len(rising); i++ {
		if rising[i] <= rising[i-1] {
			t.Errorf("number %d is %d after %d: want it to be higher", i, rising[i], rising[i-1])
		}
	}
	if got := fencingTerm(1, 9); got != 9 {
		t.Errorf("before any recovery, the fencing token of Raft term 9 is %d, want 9", got)
	}
}
