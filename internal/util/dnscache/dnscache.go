// Package dnscache connects to hosts by name, and remembers their addresses for a DNS outage.
package dnscache

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	// lookupWait is how long a connection waits for DNS before it uses the last known addresses.
	lookupWait = 200 * time.Millisecond
	// PrefetchInterval is the age at which Prefetch looks a known name up again.
	PrefetchInterval = time.Minute
)

// Cache has the last known addresses of host names.
type Cache struct {
	lookUpHost func(ctx context.Context, host string) ([]string, error)
	lookups    singleflight.Group
	known      sync.Map // maps a host name to its entry
}

type entry struct {
	addresses []string
	foundAt   time.Time
}

// New returns an empty Cache that uses the system's resolver.
func New() *Cache { return &Cache{lookUpHost: net.DefaultResolver.LookupHost} }

// Prefetch looks up the name in an address (host:port) in the background, unless it has done so recently. DNS may be
// down when the first connection to that host is needed. The result is false if a lookup was necessary.
func (c *Cache) Prefetch(ctx context.Context, address string) (isCurrent bool) {
	host, _, _ := net.SplitHostPort(address)
	e, isKnown := c.known.Load(host)
	if host != "" && net.ParseIP(host) == nil && (!isKnown || time.Since(e.(entry).foundAt) > PrefetchInterval) {
		c.refresh(ctx, host)
		return false
	}
	return true
}

// LastKnownAddress returns one of a host's last known IP addresses without a lookup, or "". The Cache may be nil.
func (c *Cache) LastKnownAddress(host string) string {
	if c != nil {
		if e, isKnown := c.known.Load(host); isKnown {
			return slices.Min(e.(entry).addresses)
		}
	}
	return ""
}

// refresh looks a name up in the background. It forgets a name that no longer exists, because another host may get its
// address.
func (c *Cache) refresh(ctx context.Context, host string) <-chan singleflight.Result {
	return c.lookups.DoChan(host, func() (any, error) {
		addresses, err := c.lookUpHost(context.WithoutCancel(ctx), host) // The resolver has its own timeouts.
		if err == nil {
			c.known.Store(host, entry{addresses, time.Now()})
		} else if failure, isFromDNS := errors.AsType[*net.DNSError](err); isFromDNS && failure.IsNotFound {
			c.known.Delete(host)
		}
		return nil, err
	})
}

// Resolve returns the IP addresses of a host. If DNS fails or is slow, it returns the last known ones.
func (c *Cache) Resolve(ctx context.Context, host string) (_ []string, err error) {
	var timeout <-chan time.Time
	e, isKnown := c.known.Load(host)
	if isKnown {
		timeout = time.After(lookupWait)
	}
	select {
	case result := <-c.refresh(ctx, host):
		err = result.Err
		e, isKnown = c.known.Load(host)
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-timeout:
	}
	if !isKnown {
		return nil, cmp.Or(err, errors.New("the host's name no longer exists"))
	}
	return e.(entry).addresses, nil
}

// Dial opens a TCP connection to an address (host:port). It tries the host's addresses in order, each for an equal
// share of the time until the deadline of ctx, and returns the first error if all fail. A nil Cache only calls dialer.
func (c *Cache) Dial(ctx context.Context, dialer net.Dialer, address string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address)
	if c == nil || host == "" || net.ParseIP(host) != nil {
		return dialer.DialContext(ctx, "tcp", address)
	}
	ips, firstErr := c.Resolve(ctx, host)
	for i, ip := range ips {
		if deadline, ok := ctx.Deadline(); ok {
			dialer.Timeout = time.Until(deadline) / time.Duration(len(ips)-i)
		}
		conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
		if err == nil {
			return conn, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return nil, firstErr
}
