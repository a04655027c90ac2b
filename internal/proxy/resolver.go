package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// lookupWait is how long a connection waits for DNS before it uses the last known addresses.
const lookupWait = 200 * time.Millisecond

// resolver connects to servers by name, and remembers their addresses for a DNS outage.
type resolver struct {
	lookUpHost func(ctx context.Context, host string) ([]string, error)
	lookups    singleflight.Group
	known      sync.Map // maps a host name to its last addresses
}

// refresh looks a name up in the background. It forgets a name that no longer exists, because another host may get its
// address.
func (r *resolver) refresh(ctx context.Context, host string) <-chan singleflight.Result {
	return r.lookups.DoChan(host, func() (any, error) {
		addresses, err := r.lookUpHost(context.WithoutCancel(ctx), host) // The resolver has its own timeouts.
		if err == nil {
			r.known.Store(host, addresses)
		} else if failure, isFromDNS := errors.AsType[*net.DNSError](err); isFromDNS && failure.IsNotFound {
			r.known.Delete(host)
		}
		return nil, err
	})
}

func (r *resolver) resolve(ctx context.Context, host string) (_ []string, err error) {
	var timeout <-chan time.Time
	addresses, isKnown := r.known.Load(host)
	if isKnown {
		timeout = time.After(lookupWait)
	}
	select {
	case result := <-r.refresh(ctx, host):
		err = result.Err
		addresses, isKnown = r.known.Load(host)
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-timeout:
	}
	if !isKnown {
		return nil, cmp.Or(err, errors.New("the server's name no longer exists"))
	}
	return addresses.([]string), nil
}

// dial tries the host's addresses in order, each for an equal share of the time until the deadline of ctx.
func (r *resolver) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address)
	ips, err := r.resolve(ctx, host)
	deadline, _ := ctx.Deadline()
	for i, ip := range ips {
		dialer := net.Dialer{Timeout: time.Until(deadline) / time.Duration(len(ips)-i)}
		if conn, err = dialer.DialContext(ctx, network, net.JoinHostPort(ip, port)); err == nil {
			break
		}
	}
	return conn, err
}
