package transport

import (
	"context"
	"net"
	"slices"
)

// IsLocalAddress reports whether a network interface of this host has the host of a host:port address. A successful
// bind would not show that, because ip_nonlocal_bind allows any address.
func IsLocalAddress(ctx context.Context, address string) (bool, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false, err
	}
	ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return false, err
	}
	own, err := net.InterfaceAddrs()
	return slices.ContainsFunc(ips, func(ip net.IPAddr) bool {
		return ip.IP.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
			network, isIP := a.(*net.IPNet)
			return isIP && network.IP.Equal(ip.IP)
		})
	}), err
}
