package routing

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/config"
	"matriarch/internal/node/env"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/daemon"
	"matriarch/pgmanager"
)

// Proxy is a node's TCP proxy for PostgreSQL clients, together with the lists of servers that it routes to.
type Proxy struct {
	*daemon.Supervisor
	targets      *targets
	certificates *certificateReader
}

// Open takes over or starts the proxy process, which gets its routes after Start. It returns nil if there is no such
// process. The function failsafeStatus returns the status of failsafe mode on this node.
func Open(
	ctx context.Context, e *env.Env, pg *pgmanager.Instance, failsafeStatus func() agent.Failsafe,
) (*Proxy, error) {
	// This node knows that failsafe mode keeps a primary up if it is that primary, or has promised that primary not to
	// take over.
	upheld := func(g fsm.GroupID) bool {
		if e.State().Nodes[e.Self.NodeID].Group != g {
			return false
		}
		f := failsafeStatus()
		return f.Active || f.PledgeLeft > 0
	}
	r := newTargets(e.State, e.Consensus.Read, e.Consensus.Status, upheld, e.Config.Proxy.Standby)
	r.site = fsm.SiteNamed(e.Config.Node.Site)
	certificates := &certificateReader{env: e, pg: pg}
	r.readCertificates = certificates.read
	p, err := daemon.Open(ctx, filepath.Join(e.Config.StateDir, "proxy"), daemon.Config{
		Listeners: proxyListeners(e.Config.Proxy), ClusterID: e.Self.ClusterID,
		LogLevel: e.Config.Log.Level, LogFormat: e.Config.Log.Format,
	}, proxyAgent{r, e}, e.Log)
	if err != nil || !p.HasProcesses() {
		return nil, err
	}
	return &Proxy{p, r, certificates}, nil
}

// Start supervises the proxy process in goroutines of g until ctx ends.
func (p *Proxy) Start(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error { return p.targets.run(ctx) })
	g.Go(func() error { p.Run(ctx); return nil })
}

// Stats returns the statistics of each port.
func (p *Proxy) Stats() []proxy.ListenerStats {
	all := p.Supervisor.Stats()
	for i := range all {
		if all[i].Kind != proxy.Standby {
			all[i].PassThroughReason, _ = p.certificates.lastReason.Load().(string)
		}
	}
	return all
}

// OnStateChange makes the proxy recompute the servers that it routes to. It does not block.
func (p *Proxy) OnStateChange() { p.targets.onStateChange() }

func proxyListeners(p config.Proxy) []proxy.Listener {
	var out []proxy.Listener
	addrs := p.Listeners()
	for _, kind := range []proxy.Kind{proxy.Primary, proxy.Worker, proxy.Standby} {
		if addr := addrs[string(kind)]; addr != "" {
			out = append(out, proxy.Listener{
				Kind: kind, Addr: addr, Setting: fmt.Sprintf("proxy.%s.listen", kind),
				MaxConns: p.MaxConnections, MaxPerClient: cmp.Or(p.MaxPerClient, (p.MaxConnections+1)/2),
				MovesSessions: p.MovesSessions() && kind != proxy.Standby,
				WaitLimit:     p.WaitLimit, ConnectTimeout: p.ConnectTimeout, ProxyProtocol: p.ProxyProtocol,
				CustomParameters: p.CustomParameters,
			})
		}
	}
	return out
}
