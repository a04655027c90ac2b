package patroni

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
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

func TestOnlyWritesCarryThePassword(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, hasPassword := r.BasicAuth(); hasPassword != (r.Method != http.MethodGet) {
			t.Errorf("%s %s has a password: %t", r.Method, r.URL, hasPassword)
		}
		_, _ = w.Write([]byte("{}"))
	}))
	defer server.Close()
	c := Client{Config: Config{
		"restapi.listen": server.Listener.Addr().String(), "restapi.authentication.username": "admin",
	}}
	_, err := c.FetchStatus(t.Context())
	if err := errors.Join(err, c.CheckMayPause(t.Context())); err != nil {
		t.Error(err)
	}
}
