package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
)

const (
	// maxPolicyAge is how long logins use a server's access policy before they fetch it again.
	maxPolicyAge = time.Second
	// maxPolicyWait is how long a fetch may delay logins if the proxy has an older policy of the server.
	maxPolicyWait = time.Second
	// policyInterval is the time between the fetches without logins, which provide for the absence of an agent.
	policyInterval = 15 * time.Second
)

// policyCache has the last known access policy of each server, so that clients can log in while an agent restarts.
type policyCache struct {
	source  Source
	mu      sync.Mutex
	servers map[string]*cachedPolicy // by address
}

type cachedPolicy struct {
	policy     *access.Policy // nil until a fetch has succeeded
	err        error          // of the last fetch
	began      time.Time      // when the last fetch began
	fetched    chan struct{}  // closed when the last fetch ends
	isFetching bool
}

// refresh starts a fetch unless one is running or has recently succeeded. It returns a copy of the server's entry.
func (c *policyCache) refresh(ctx context.Context, address string) cachedPolicy {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.servers[address]
	if entry == nil {
		entry = new(cachedPolicy)
		c.servers[address] = entry
	}
	if entry.isFetching || entry.err == nil && time.Since(entry.began) < maxPolicyAge {
		return *entry
	}
	entry.isFetching = true
	entry.began = time.Now()
	entry.fetched = make(chan struct{})
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ReadAccessPolicy.Timeout)
		defer cancel()
		policy, err := c.source.FetchAccessPolicy(ctx, address)
		c.mu.Lock()
		defer c.mu.Unlock()
		if err == nil {
			entry.policy = &policy
		}
		entry.err = err
		entry.isFetching = false
		close(entry.fetched)
	}()
	return *entry
}

// get returns a server's current policy, or the last known one if an agent does not answer.
func (c *policyCache) get(ctx context.Context, address string) (access.Policy, error) {
	before := c.refresh(ctx, address)
	if before.policy != nil {
		wait := maxPolicyWait - time.Since(before.began)
		if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
			wait = min(wait, time.Until(deadline)/2)
		}
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, wait)
		defer cancel()
	}
	select {
	case <-before.fetched:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.servers[address]
	if entry.policy == nil {
		return access.Policy{}, fmt.Errorf("could not get the server's access rules from its agent: %w",
			errors.Join(entry.err, ctx.Err()))
	}
	return *entry.policy, nil
}

// restrictsTLS reports whether one of the servers is known to have a TLS policy that the proxy cannot enforce.
func (c *policyCache) restrictsTLS(targets []Target) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(targets, func(t Target) bool {
		entry := c.servers[t.Addr]
		return entry != nil && entry.policy != nil && entry.policy.RestrictsTLS
	})
}

// listCurves returns the key exchanges of the first server that is known to have chosen some, or else nil.
func (c *policyCache) listCurves(targets []Target) []tls.CurveID {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range targets {
		if entry := c.servers[t.Addr]; entry != nil && entry.policy != nil && len(entry.policy.Curves) > 0 {
			return entry.policy.Curves
		}
	}
	return nil
}

// RestrictedTLSReason says why a server's TLS policy makes sessions pass through.
const RestrictedTLSReason = "only PostgreSQL can enforce ssl_tls13_ciphers, or curves that the proxy does not know"

// checkAccess returns a login.Refusal unless the policy lets the client use the connection to the server. The argument
// startup is the zero value if the proxy cannot read the client's StartupMessage.
func (v *clientConn) checkAccess(
	policy access.Policy, server *net.TCPConn, encryption access.Encryption, startup startupParameters,
) error {
	l := access.Login{
		Client: v.clientAddr.Addr().Unmap(), Proxy: server.LocalAddr().(*net.TCPAddr).AddrPort().Addr(),
		Encryption: encryption, User: startup.user, Database: startup.database,
	}
	if startup.isPhysicalReplication {
		l.Database = access.PhysicalReplication
	}
	err := policy.Check(l)
	if err == nil {
		return nil
	}
	message, hint := fmt.Sprintf("%v for host %q", err, l.Client), ""
	if l.User != "" {
		message += fmt.Sprintf(", user %q, database %q", startup.user, startup.database)
	}
	if errors.Is(err, access.ErrUnenforceable) {
		hint = "Connect to PostgreSQL's own port, or see 'matriarch runbook access-rules'."
	}
	return login.Refusal{Message: errorResponse(stateInvalidAuthorization, message, hint)}
}
