package serverconfig

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/pgmanager/pgformat"
)

// resolveTimeout bounds the lookup of a node's own names.
const resolveTimeout = 2 * time.Second

// maxInterfaceAddresses limits the number of a proxy's source addresses, because they are stored in the Raft state.
const maxInterfaceAddresses = 256

// DescribeProxy describes a node's proxy for the cluster state. The result says whether the proxy forwards to the
// coordinator or to workers, and from which addresses it connects to PostgreSQL. These source addresses are the node's
// advertised addresses. If a host name does not resolve, the result says that the proxy may connect from any address.
func DescribeProxy(ctx context.Context, cfg config.Config) fsm.Proxy {
	cfg = cfg.Complete()
	standby, groups := cfg.Proxy.Standby.Listen != "", cfg.Proxy.Standby.Groups
	p := fsm.Proxy{
		RoutesToCoordinator: cfg.Proxy.Primary.Listen != "" || standby && groups != "workers",
		RoutesToWorkers:     cfg.Proxy.Worker.Listen != "" || standby && groups != "coordinator",
	}
	if !p.RoutesToCoordinator && !p.RoutesToWorkers {
		return p
	}
	p.MovesSessions, p.Address = cfg.Proxy.MovesSessions(), chooseProxyAddress(cfg, cfg.Proxy.Primary.Listen)
	if groups == "coordinator" || !cfg.Citus.Enabled {
		p.StandbyAddress = chooseProxyAddress(cfg, cfg.Proxy.Standby.Listen)
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for _, advertised := range []string{cfg.Advertise, cfg.PostgreSQL.Advertise} {
		host, _, _ := net.SplitHostPort(advertised)
		addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err == nil {
			addresses, err = addInterfaceAddresses(host, addresses, net.InterfaceAddrs)
		}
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

// chooseProxyAddress returns the address at which clients reach a port of the proxy. It is empty if the port is closed,
// or serves only a load balancer or this host.
func chooseProxyAddress(cfg config.Config, listen string) string {
	host, port, err := net.SplitHostPort(listen)
	serverHost, _, _ := net.SplitHostPort(cfg.PostgreSQL.Listen)
	advertisedHost, _, _ := net.SplitHostPort(cfg.PostgreSQL.Advertise)
	switch ip := net.ParseIP(host); {
	case err != nil || cfg.Proxy.ProxyProtocol:
		return ""
	case host == "" || ip.IsUnspecified() || host == serverHost:
		return net.JoinHostPort(advertisedHost, port)
	case ip.IsLoopback() || host == "localhost":
		return ""
	}
	return listen
}

// addInterfaceAddresses appends the addresses of this host's network interfaces to the resolved addresses, if the host
// name resolves to a loopback address. Debian maps a host's own name to 127.0.1.1, while other hosts resolve the name
// to a real address.
func addInterfaceAddresses(
	host string, resolved []netip.Addr, listInterfaces func() ([]net.Addr, error),
) ([]netip.Addr, error) {
	if net.ParseIP(host) != nil || host == "localhost" || !slices.ContainsFunc(resolved, netip.Addr.IsLoopback) {
		return resolved, nil
	}
	interfaces, err := listInterfaces()
	if len(interfaces) > maxInterfaceAddresses {
		return nil, errors.New("this host has too many IP addresses to record in the cluster state")
	}
	for _, a := range interfaces {
		if network, err := netip.ParsePrefix(a.String()); err == nil && network.Addr().IsGlobalUnicast() {
			resolved = append(resolved, network.Addr())
		}
	}
	return resolved, err
}

// FindOwnExposure returns a condition (a problem to report) if a pg_hba.conf line trusts the address of the node's own
// proxy. Only the lines in the node's configuration file are checked. The cluster-wide lines and other nodes' proxies
// are known only to a running node.
func FindOwnExposure(ctx context.Context, cfg config.Config) fsm.Condition {
	self := fsm.Node{Name: cfg.Node.Name, Proxy: DescribeProxy(ctx, cfg)}
	if !self.Proxy.RoutesTo(fsm.GroupID(cfg.Node.Group)) {
		return fsm.Condition{}
	}
	return pgformat.FindExposure(pgformat.ParseRules(cfg.PostgreSQL.HBA), self.ID, []fsm.Node{self})
}

// FindClusterExposure returns a condition (a problem to report) if node n trusts the address of any node's proxy. It
// checks the pg_hba.conf lines that the cluster state sets for n.
func FindClusterExposure(s *fsm.State, n fsm.Node) fsm.Condition {
	rules := pgformat.ParseRules(s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA)
	if !slices.ContainsFunc(rules, pgformat.Rule.TrustsAddress) {
		return fsm.Condition{}
	}
	return pgformat.FindExposure(rules, n.ID, s.ProxiesTo(n.Group))
}
