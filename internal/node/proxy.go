package node

import (
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/proxy"
)

// openProxy opens the ports for clients that the configuration asks for; they are served later.
func (n *node) openProxy() (err error) {
	listeners := proxyListeners(n.cfg.Proxy)
	if len(listeners) == 0 {
		return nil
	}
	n.roles = newRoles(n.consensus.State, n.consensus.Read, n.consensus.Status, n.upheld, n.cfg.Proxy.Standby)
	n.proxy, err = proxy.New(proxy.Config{Listeners: listeners, Source: n.roles, Log: n.log})
	return err
}

// upheld reports whether failsafe keeps a group's primary up, as far as this node knows: it is that primary, or has pledged.
func (n *node) upheld(g fsm.GroupID) bool {
	if n.consensus.State().Nodes[n.id.NodeID].Group != g {
		return false
	}
	f := n.agent.Failsafe()
	return f.Active || f.PledgeLeft > 0
}

func proxyListeners(p config.Proxy) []proxy.Listener {
	var out []proxy.Listener
	addrs := p.Listeners()
	for _, kind := range []proxy.Kind{proxy.Coordinator, proxy.Worker, proxy.Standby} {
		if addr := addrs[string(kind)]; addr != "" {
			out = append(out, proxy.Listener{
				Kind: kind, Addr: addr, Setting: fmt.Sprintf("proxy.%s.listen", kind), MaxConns: p.MaxConnections, MaxPerClient: p.MaxPerClient,
				WaitLimit: p.WaitLimit, ConnectTimeout: p.ConnectTimeout, ProxyProtocol: p.ProxyProtocol,
			})
		}
	}
	return out
}

// proxyStats are the listeners' counters; none without a proxy.
func (n *node) proxyStats() []proxy.ListenerStats {
	if n.proxy == nil {
		return nil
	}
	return n.proxy.Stats()
}
