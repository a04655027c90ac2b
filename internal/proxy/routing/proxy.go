package routing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/daemon"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
)

// Proxy is a node's TCP proxy for PostgreSQL clients, together with the lists of servers that it routes to.
type Proxy struct {
	*daemon.Supervisor
	targets      *targets
	certificates *certificateReader
	env          *env.Env
	drainRequest poll.Signal
	unsupervised chan struct{} // closed when an exiting process is no longer replaced
	refusals     sync.Map      // maps a proxy.Kind to the error for which its port refuses clients, or to nil
	preparations atomic.Int64
}

// Open takes over or starts the proxy process, which gets its routes after Start. It returns nil if there is no such
// process. The function isLost reports whether a node's host is unreachable.
func Open(ctx context.Context, e *env.Env, pg *pgmanager.Instance, isLost func(fsm.NodeID) bool) (*Proxy, error) {
	r := newTargets(e.State, e.Consensus.Read, e.Consensus.Status, e.Config.Proxy.Standby)
	r.withdrawal = &withdrawal{isLost: isLost, confirm: proxyAgent{r, e}.confirmPrimary}
	r.listeners = proxyListeners(e.Config.Proxy)
	r.self = e.Self.NodeID
	r.site = fsm.SiteNamed(e.Config.Node.Site)
	certificates := &certificateReader{env: e, pg: pg}
	r.readCertificates = certificates.read
	r.nextTLSChange = pg.Host.NextTLSChange
	p, err := daemon.Open(ctx, filepath.Join(e.Config.StateDir, "proxy"), daemon.Config{
		Listeners: r.listeners, ClusterID: e.Self.ClusterID,
		LogLevel: e.Config.Log.Level, LogFormat: e.Config.Log.Format,
	}, proxyAgent{r, e}, e.Log)
	if err != nil || !p.HasProcesses() {
		return nil, err
	}
	supervised := &Proxy{
		Supervisor: p, targets: r, certificates: certificates, env: e,
		drainRequest: poll.NewSignal(), unsupervised: make(chan struct{}),
	}
	r.setRefusals = supervised.setRefusals
	return supervised, nil
}

// setRefusals makes each port refuse clients if it has an error, and accept them otherwise. It returns the reasons
// and its own errors.
func (p *Proxy) setRefusals(reasons map[proxy.Kind]error) error {
	var all error
	for kind, reason := range reasons {
		p.refusals.Store(kind, reason)
		hasChanged, err := p.SetListening(kind, reason == nil)
		if hasChanged && reason != nil {
			p.env.Log.Warn("a proxy port refuses clients, so that they go elsewhere", "port", kind, "reason", reason)
		} else if hasChanged && err == nil {
			p.env.Log.Info("a proxy port accepts clients again", "port", kind)
		}
		all = errors.Join(all, reason, err)
	}
	p.env.Jobs.Record(fsm.JobProxy, all)
	return all
}

// Start supervises the proxy process in goroutines of g until ctx ends.
func (p *Proxy) Start(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error { return p.targets.run(ctx) })
	runCtx, endRun := context.WithCancel(ctx)
	g.Go(func() error {
		defer close(p.unsupervised)
		p.Run(runCtx)
		return nil
	})
	go func() {
		defer endRun()
		select {
		case <-p.drainRequest:
		case <-ctx.Done():
		}
	}()
}

// Drain closes the ports for good, and waits until the sessions have ended between their transactions, or until ctx
// ends. The sessions keep following the cluster state meanwhile.
func (p *Proxy) Drain(ctx context.Context) {
	p.drainRequest.Notify()
	select {
	case <-p.unsupervised:
		p.Supervisor.Drain(ctx)
	case <-ctx.Done():
	}
}

// Stats returns the statistics of each port.
func (p *Proxy) Stats() []proxy.ListenerStats {
	all := p.Supervisor.Stats()
	for i := range all {
		if reason, _ := p.refusals.Load(all[i].Kind); reason != nil {
			all[i].RefusalReason = fmt.Sprint(reason)
		}
		ownReason, _ := p.certificates.lastReason.Load().(string)
		all[i].PassThroughReason = cmp.Or(ownReason, all[i].PassThroughReason)
	}
	return all
}

// CountSessions returns the last known number of sessions on all ports. It does not block.
func (p *Proxy) CountSessions() (count int) {
	for _, port := range p.Supervisor.Stats() {
		count += port.Active
	}
	return count
}

// CountPreparations returns how often the proxy has been asked to prepare its sessions for a switchover or restart.
func (p *Proxy) CountPreparations() int64 { return p.preparations.Load() }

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
				MovesSessions: p.MovesSessions(),
				WaitLimit:     p.WaitLimit, ConnectTimeout: p.ConnectTimeout, ProxyProtocol: p.ProxyProtocol,
				CustomParameters: p.CustomParameters,
			})
		}
	}
	return out
}
