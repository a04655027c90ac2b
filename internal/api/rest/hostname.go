package rest

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// isOwnHost reports whether the request's Host header, without its port, names this server. The check prevents DNS
// rebinding, by which a foreign web page could read the responses. An empty Host passes, because load balancers send
// none and browsers always send one.
func (a Access) isOwnHost(r *http.Request) bool {
	host := canonicalHost(r.Host)
	if host == "" || slices.ContainsFunc(a.Names, func(name string) bool { return canonicalHost(name) == host }) {
		return true
	}
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if !ok {
		return false
	}
	here := local.AddrPort().Addr().Unmap().WithZone("")
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return host == "localhost" && here.IsLoopback()
	}
	return addr == here || addr.IsLoopback() && here.IsLoopback()
}

// canonicalHost returns a name or address in lower case, without port, brackets, zone and trailing dot.
func canonicalHost(s string) string {
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	s = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")
	if addr, err := netip.ParseAddr(s); err == nil {
		return addr.Unmap().WithZone("").String()
	}
	return strings.ToLower(strings.TrimSuffix(s, "."))
}
