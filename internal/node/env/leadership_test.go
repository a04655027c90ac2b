package env

import "testing"

// A recovered control plane counts its terms from the beginning, but the databases remember the earlier terms.
func TestFencingTermsRise(t *testing.T) {
	rising := []uint64{fencingTerm(0, 1), fencingTerm(1, 2), fencingTerm(1, 900), fencingTerm(2, 1), fencingTerm(2, 2), fencingTerm(3, 1)}
	for i := 1; i < len(rising); i++ {
		if rising[i] <= rising[i-1] {
			t.Errorf("number %d is %d after %d: want it to be higher", i, rising[i], rising[i-1])
		}
	}
	if got := fencingTerm(1, 9); got != 9 {
		t.Errorf("the first incarnation's term 9 is %d: want it to be Raft's", got)
	}
}
