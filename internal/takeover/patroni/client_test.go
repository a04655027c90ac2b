package patroni

import (
	"net"
	"strings"
	"testing"
)

func TestOnlyLocalAddressesAreDialed(t *testing.T) {
	local, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range append(local, &net.IPNet{IP: net.IPv4(127, 1, 2, 3)}) {
		if err := checkLocalAddress(net.JoinHostPort(a.(*net.IPNet).IP.String(), "8008")); err != nil {
			t.Error(err)
		}
	}
	// A multicast address can be bound, like every address under ip_nonlocal_bind.
	for _, address := range []string{"203.0.113.9:8008", "224.0.0.1:8008"} {
		_, err := dialThisHost(t.Context(), "tcp", address)
		if err == nil || !strings.Contains(err.Error(), "not an address of this host") {
			t.Errorf("%s: got %v", address, err)
		}
	}
}
