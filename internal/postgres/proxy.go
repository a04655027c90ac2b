package postgres

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/pgmanager/pgconf"
)

// resolveTimeout bounds the lookup of a node's own names.
const resolveTimeout = 2 * time.Second

// DescribeProxy returns where a node's proxy leads and where servers see it connect from: the addresses that the node
// advertises. A name that does not resolve stands for every address.
func DescribeProxy(ctx context.Context, cfg config.Config) fsm.Proxy {
	cfg = cfg.Complete()
	standby, groups := cfg.Proxy.Standby.Listen != "", cfg.Proxy.Standby.Groups
	p := fsm.Proxy{
		Coordinator: cfg.Proxy.Coordinator.Listen != "" || standby && groups != "workers",
		Workers:     cfg.Proxy.Worker.Listen != "" || standby && groups != "coordinator",
	}
	if !p.Coordinator && !p.Workers {
		return p
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for _, advertised := range []string{cfg.Advertise, cfg.PostgreSQL.Advertise} {
		host, _, _ := net.SplitHostPort(advertised)
		addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			p.Sources = append(p.Sources, "0.0.0.0/0", "::/0")
		}
		for _, a := range addresses {
			a = a.Unmap()
			source := netip.PrefixFrom(a, a.BitLen())
			if a.Is4() && a.IsLoopback() { // Linux connects to 127.0.1.1 from 127.0.0.1.
				source = netip.MustParsePrefix("127.0.0.0/8")
			}
			p.Sources = append(p.Sources, source.String())
		}
	}
	slices.Sort(p.Sources)
	p.Sources = slices.Compact(p.Sources)
	return p
}

// DescribeOwnExposure returns a sentence if a line of postgresql.hba admits the clients of the same node's proxy
// without a credential, and "" otherwise. Only a running node knows the cluster's lines and the other nodes' proxies.
func DescribeOwnExposure(ctx context.Context, cfg config.Config) string {
	self := fsm.Node{Name: cfg.Node.Name, Proxy: DescribeProxy(ctx, cfg)}
	if !self.Proxy.LeadsTo(fsm.GroupID(cfg.Node.Group)) {
		return ""
	}
	return pgconf.DescribeExposure(pgconf.ParseRules(cfg.PostgreSQL.HBA), self.ID, []fsm.Node{self})
}

// DescribeExposure returns a sentence if the cluster's lines of pg_hba.conf for a node admit the clients of a proxy
// without a credential, and "" otherwise.
func DescribeExposure(s *fsm.State, n fsm.Node) string {
	rules := pgconf.ParseRules(s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA)
	if !slices.ContainsFunc(rules, pgconf.Rule.TrustsAddress) {
		return ""
	}
	return pgconf.DescribeExposure(rules, n.ID, s.ProxiesTo(n.Group))
}
