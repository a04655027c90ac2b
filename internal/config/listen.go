package config

import (
	"errors"
	"net"
	"strconv"
	"strings"
	"syscall"

	"matriarch/internal/util/message"
)

// ListenError explains an error from listening on addr. For a port in use or an address that the host does not have,
// the message names the configuration key to change. Any other error is returned unchanged.
func ListenError(err error, key, addr string) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return message.Errorf("%s %s: the port is in use by another program ('ss -ltnp' shows which):"+
			"\nHINT: stop that program, or change %s in the configuration file", key, addr, key)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return message.Errorf("%s %s: this host does not have that address:\nHINT: change %s in the configuration file",
			key, addr, key)
	}
	return err
}

// NewProxyPortError returns the error of bootstrap and join if the proxy's default address is in use.
func NewProxyPortError(addr string) error {
	return message.Errorf("the proxy's default address %s is in use:"+
		"\nHINT: choose another with --proxy-primary HOST:PORT, or use --proxy-primary off", addr)
}

func isValidPort(port string) bool {
	n, err := strconv.Atoi(port)
	return err == nil && n >= 1 && n <= 65535
}

func isValidHost(host string) bool {
	if bare, _, _ := strings.Cut(host, "%"); net.ParseIP(bare) != nil {
		return true
	}
	// A string of digits and dots that is not a valid IP address is a typo, not a host name.
	return len(host) <= 253 && dnsName.MatchString(host) && !digits.MatchString(host)
}

// addressesOverlap reports whether two valid listen addresses conflict: they have the same port, and their hosts are
// equal or one is a wildcard.
func addressesOverlap(a, b string) bool {
	hostA, portA, _ := net.SplitHostPort(a)
	hostB, portB, _ := net.SplitHostPort(b)
	return portA == portB && (hostA == hostB || isWildcardAddress(a) || isWildcardAddress(b))
}
