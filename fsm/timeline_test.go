package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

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
	require.True(t, known, "timeline 2 is known")
	require.Len(t, g.Ancestry(grant), 2, "timeline 2 is known")
	require.Len(t, g.Grants, maxGrants, "timeline 2 is known")
	require.Equal(t, ep(maxGrants+6), g.Grants[maxGrants-1].Epoch, "timeline 2 is known")
}
