package fsm

import "testing"

// TestGrantsWithoutPromotionAreDroppedFirst checks that a long series of failed promotions does not displace the
// timeline history.
func TestGrantsWithoutPromotionAreDroppedFirst(t *testing.T) {
	s, _ := applyAll(t, NewState(), initialized...)
	s, _ = applyAll(t, s, grantTo("a", 0), Promoted{0, ep(1), 2, 1, 100, false, nil}, Release{Group: 0, Epoch: ep(1)})
	for i := range uint64(maxGrants + 5) {
		s, _ = applyAll(t, s, grantTo("a", i+1), Release{Group: 0, Epoch: ep(i + 2)})
	}
	g := s.Groups[0]
	grant, known := g.GrantOf(2)
	if !known || len(g.Ancestry(grant)) != 2 || len(g.Grants) != maxGrants ||
		g.Grants[maxGrants-1].Epoch != ep(maxGrants+6) {
		t.Errorf("timeline 2 is known: %t; %d grants", known, len(g.Grants))
	}
}
