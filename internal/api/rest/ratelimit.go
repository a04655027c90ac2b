package rest

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"matriarch/internal/util/limit"
)

// maxAddresses is the maximum number of client addresses that a rateLimiter tracks separately.
const maxAddresses = 4096

// rateLimiter keeps a token bucket for each IPv4 address and each IPv6 /64 network. A bucket is dropped only after it
// has refilled completely. While maxAddresses buckets are in use, all further addresses share one overflow bucket.
type rateLimiter struct {
	perSecond, burst float64

	mu       sync.Mutex
	buckets  map[netip.Addr]*tokenBucket
	overflow tokenBucket
}

// tokenBucket counts the tokens that a client had consumed at a given time. The zero value is a full bucket.
type tokenBucket struct {
	used float64
	at   time.Time
}

func newLimiter(perSecond, burst float64) *rateLimiter {
	return &rateLimiter{perSecond: perSecond, burst: burst, buckets: map[netip.Addr]*tokenBucket{}}
}

// takeToken consumes one token from the address's bucket, and reports whether a token was available.
func (l *rateLimiter) takeToken(addr netip.Addr, now time.Time) bool {
	allowed, _ := l.attempt(addr, now, func() bool { return false })
	return allowed
}

// attempt calls the function try if the address has a token left, and consumes the token only if try returns false. The
// lock is held during the call, so that concurrent attempts cannot share one token.
func (l *rateLimiter) attempt(addr netip.Addr, now time.Time, try func() bool) (allowed, succeeded bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.bucketOf(limit.ClientNetwork(addr), now)
	l.refill(b, now)
	if b.used+1 > l.burst {
		return false, false
	}
	if try() {
		return true, true
	}
	b.used++
	return true, false
}

func (l *rateLimiter) bucketOf(network netip.Addr, now time.Time) *tokenBucket {
	if b := l.buckets[network]; b != nil {
		return b
	}
	if len(l.buckets) >= maxAddresses {
		maps.DeleteFunc(l.buckets, func(_ netip.Addr, b *tokenBucket) bool {
			l.refill(b, now)
			return b.used == 0
		})
	}
	if len(l.buckets) >= maxAddresses {
		return &l.overflow
	}
	l.buckets[network] = &tokenBucket{}
	return l.buckets[network]
}

func (l *rateLimiter) refill(b *tokenBucket, now time.Time) {
	if now.After(b.at) {
		b.used, b.at = max(0, b.used-now.Sub(b.at).Seconds()*l.perSecond), now
	}
}
