package rest

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"matriarch/internal/util/limit"
)

// maxAddresses is the maximum number of client addresses that a rateLimiter tracks separately.
const maxAddresses = 4096

// rateLimiter keeps a token bucket for each IPv4 address and each IPv6 /64 network. A bucket is dropped only after it
// has refilled completely. While maxAddresses buckets are in use, all further addresses share one overflow bucket.
type rateLimiter struct {
	mu       sync.Mutex
	buckets  map[netip.Addr]*rate.Limiter
	overflow *rate.Limiter // also the pattern for new buckets
}

func newLimiter(perSecond float64, burst int) *rateLimiter {
	overflow := rate.NewLimiter(rate.Limit(perSecond), burst)
	return &rateLimiter{buckets: map[netip.Addr]*rate.Limiter{}, overflow: overflow}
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
	if b.TokensAt(now) < 1 {
		return false, false
	}
	if try() {
		return true, true
	}
	b.AllowN(now, 1)
	return true, false
}

func (l *rateLimiter) bucketOf(network netip.Addr, now time.Time) *rate.Limiter {
	if b := l.buckets[network]; b != nil {
		return b
	}
	if len(l.buckets) >= maxAddresses {
		maps.DeleteFunc(l.buckets, func(_ netip.Addr, b *rate.Limiter) bool {
			return b.TokensAt(now) >= float64(b.Burst())
		})
	}
	if len(l.buckets) >= maxAddresses {
		return l.overflow
	}
	l.buckets[network] = rate.NewLimiter(l.overflow.Limit(), l.overflow.Burst())
	return l.buckets[network]
}
