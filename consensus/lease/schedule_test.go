package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRenewalsCoincideWithKeepalives(t *testing.T) {
	for ttl := 4 * time.Second; ttl <= 2*time.Minute; ttl += 300 * time.Millisecond {
		got := RenewalInterval(ttl)
		require.GreaterOrEqual(t, got, Interval(ttl), ttl)
		require.LessOrEqual(t, got, ttl/10)
		require.Zero(t, got%Interval(ttl))
	}
}

// TestScheduleHasOneRenewalPerInterval follows the schedule for a minute as a primary and as a standby, whose
// keepalives arrive early, on time, or late.
func TestScheduleHasOneRenewalPerInterval(t *testing.T) {
	const ttl, ms = 20 * time.Second, time.Millisecond
	for _, delay := range []time.Duration{-100 * ms, 0, 100 * ms, 400 * ms} {
		for _, isHolder := range []bool{true, false} {
			s, renewals := Schedule{TTL: ttl, Elapsed: 700 * ms}, 0
			for s.Elapsed < 61*time.Second {
				gap := s.UntilKeepalive(isHolder) + delay
				s.Elapsed += gap
				if s.HasComeDue(RenewalInterval(ttl), gap) {
					renewals++
				}
			}
			if renewals < 30 || renewals > 31 {
				t.Errorf("delay %s, holder %v: %d renewals, want 30", delay, isHolder, renewals)
			}
		}
	}
}
