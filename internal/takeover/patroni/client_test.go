package patroni

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyLocalAddressesAreDialed(t *testing.T) {
	local, err := net.InterfaceAddrs()
	require.NoError(t, err)
	for _, a := range append(local, &net.IPNet{IP: net.IPv4(127, 1, 2, 3)}) {
		require.NoError(t, checkLocalAddress(net.JoinHostPort(a.(*net.IPNet).IP.String(), "8008")))
	}
	// A multicast address can be bound, like every address under ip_nonlocal_bind.
	for _, address := range []string{"203.0.113.9:8008", "224.0.0.1:8008"} {
		_, err := dialThisHost(t.Context(), "tcp", address)
		require.ErrorContains(t, err, "not an address of this host", address)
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
	require.NoError(t, errors.Join(err, c.CheckMayPause(t.Context())))
}
