package lease

import (
	"testing"
	"time"
)

// TestSchedule follows the schedule as a primary and as a standby, from arbitrary starting points. Each must regularly
// send a keepalive at a renewal time, because only those keepalives get its WAL positions into the cluster state.
func TestSchedule(t *testing.T) {
	for ttl := 4 * time.Second; ttl <= 2*time.Minute; ttl += 300 * time.Millisecond {
		if got := RenewalInterval(ttl); got < Interval(ttl) || got > ttl/10 || got%Interval(ttl) != 0 {
			t.Errorf("TTL %s: renewals every %s, keepalives every %s", ttl, got, Interval(ttl))
		}
		for isHolder, maxGap := range map[bool]time.Duration{true: RenewalInterval(ttl), false: 3 * time.Second} {
			s := Schedule{TTL: ttl, Elapsed: ttl / 7}
			s.Elapsed += s.UntilRenewal()
			for lastTick := s.Elapsed; s.Elapsed < ttl+time.Minute; s.Elapsed += s.UntilKeepalive(isHolder) {
				if s.Elapsed-lastTick > maxGap {
					t.Fatalf("TTL %s, holder %v: no renewal time for %s", ttl, isHolder, s.Elapsed-lastTick)
				}
				if isDue := s.Elapsed%RenewalInterval(ttl) == 0; s.IsRenewalTime() != isDue {
					t.Fatalf("TTL %s: IsRenewalTime is %v after %s", ttl, !isDue, s.Elapsed)
				} else if isDue {
					lastTick = s.Elapsed
				}
			}
		}
	}
}

func TestScheduleToleratesEarlyAndLateKeepalives(t *testing.T) {
	const ms = time.Millisecond
	cases := map[time.Duration]bool{1700 * ms: false, 1800 * ms: true, 2200 * ms: true, 2300 * ms: false}
	for elapsed, want := range cases {
		if got := (Schedule{TTL: 20 * time.Second, Elapsed: elapsed}).IsRenewalTime(); got != want {
			t.Errorf("IsRenewalTime after %s is %v", elapsed, got)
		}
	}
}
