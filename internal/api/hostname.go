package api

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// own reports whether a request asks for this server, and not for a name that somebody else's DNS leads here: a web page could then read the
// answers as its own. Ports do not matter. HTTP/1.0, which load balancers speak, needs no name; browsers always send one.
func (a Access) own(r *http.Request) bool {
	host := hostOf(r.Host)
	if host == "" {
		return true
	}
	for _, name := range a.Names {
		if hostOf(name) == host {
			return true
		}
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

// hostOf is a name or address in one spelling: without port, brackets, zone and the dot at the end.
func hostOf(s string) string {
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	s = strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")
	if addr, err := netip.ParseAddr(s); err == nil {
		return addr.Unmap().WithZone("").String()
	}
	return strings.ToLower(strings.TrimSuffix(s, "."))
}
