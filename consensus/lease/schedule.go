package lease

import "time"

const (
	// maxInterval keeps keepalives frequent even if the lease TTL is long. Missing keepalives are the first sign that a
	// node has failed.
	maxInterval = 500 * time.Millisecond
	// MaxRenewalInterval limits how much of a long lease has already passed when the Raft majority becomes unavailable.
	// It is also the longest time between two log entries of an idle cluster.
	MaxRenewalInterval = 2 * time.Second
)

// Interval returns the time between a primary's keepalives for a lease with the given TTL.
func Interval(ttl time.Duration) time.Duration { return min(ttl/10, maxInterval) }

// RenewalInterval returns the time between two renewals of a lease with the given TTL. It is a multiple of Interval.
// Every renewal costs each node a write to its Raft log, so the keepalives in between only show that the node is alive.
func RenewalInterval(ttl time.Duration) time.Duration {
	return min(ttl/10, MaxRenewalInterval).Truncate(Interval(ttl))
}

// Schedule is a moment in the Raft leader's schedule of keepalives. Keepalives and renewals are due whenever Elapsed is
// a multiple of their interval. A keepalive counts as punctual if it is at most half an Interval early or late.
type Schedule struct {
	TTL     time.Duration // must be positive
	Elapsed time.Duration // since the schedule began
}

// UntilKeepalive returns the time until a node's next keepalive. For a node without a lease, half the rate is enough to
// count as alive.
func (s Schedule) UntilKeepalive(isLeaseHolder bool) time.Duration {
	if isLeaseHolder {
		return s.untilNext(Interval(s.TTL))
	}
	return s.untilNext(2 * Interval(s.TTL))
}

// UntilRenewal returns the time until the next keepalive that should renew a lease.
func (s Schedule) UntilRenewal() time.Duration { return s.untilNext(RenewalInterval(s.TTL)) }

// IsRenewalTime reports whether a punctual renewal could arrive now.
func (s Schedule) IsRenewalTime() bool {
	return s.UntilRenewal() > RenewalInterval(s.TTL)-Interval(s.TTL)/2
}

// untilNext returns the time until the next multiple of interval. It skips a multiple for which the present keepalive
// is punctual.
func (s Schedule) untilNext(interval time.Duration) time.Duration {
	wait := interval - s.Elapsed%interval
	if wait <= Interval(s.TTL)/2 {
		wait += interval
	}
	return wait
}
