package lease

import "time"

const (
	// maxInterval keeps keepalives frequent even if the lease TTL is long. Missing keepalives are the first sign that a
	// node has failed.
	maxInterval = 500 * time.Millisecond
	// MaxRenewalInterval limits how much of a long lease has already passed when the Raft majority becomes unavailable.
	MaxRenewalInterval = 2 * time.Second
)

// Interval returns the time between a primary's keepalives for a lease with the given TTL.
func Interval(ttl time.Duration) time.Duration { return min(ttl/10, maxInterval) }

// RenewalInterval returns the time between two renewals of a lease with the given TTL. It is a multiple of Interval.
// Every renewal needs a round of messages to the voters, so the keepalives in between only show that the node is alive.
func RenewalInterval(ttl time.Duration) time.Duration {
	return min(ttl/10, MaxRenewalInterval).Truncate(Interval(ttl))
}

// Schedule computes when keepalives and renewals are due: whenever Elapsed is a multiple of their interval. A keepalive
// that arrives up to half an Interval before such a time counts as having arrived at that time.
type Schedule struct {
	TTL     time.Duration // must be positive
	Elapsed time.Duration // from the start of the schedule until now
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

// HasComeDue reports whether a task with the given interval has come due since its last run.
func (s Schedule) HasComeDue(interval, sinceLastRun time.Duration) bool {
	return sinceLastRun > s.sinceDue(interval)+Interval(s.TTL)/2
}

func (s Schedule) untilNext(interval time.Duration) time.Duration {
	return interval - s.sinceDue(interval)
}

// sinceDue returns the time since a task with the given interval was last due. The result is negative if the task is
// due within half an Interval.
func (s Schedule) sinceDue(interval time.Duration) time.Duration {
	early := Interval(s.TTL) / 2
	return (s.Elapsed+early)%interval - early
}
