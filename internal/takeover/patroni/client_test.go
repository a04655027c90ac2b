package patroni

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
)

func TestOnlyLocalAddressesAreDialed(t *testing.T) {
	local, err := net.InterfaceAddrs()
	require.NoError(t, err)
	for _, a := range append(local, &net.IPNet{IP: net.IPv4(127, 1, 2, 3)}) {
		require.NoError(t, checkLocalAddress(net.JoinHostPort(a.(*net.IPNet).IP.String(), "8008")))
	}
	// A multicast address can be bound, like every address under ip_nonlocal_bind.
	for _, address := range []string{"203.0.113.9:8008", "224.0.0.1:8008"} {
		require.ErrorContains(t, checkLocalAddress(address), "not an address of this host", address)
		require.ErrorContains(t, Client{}.checkListener(address), "not an address of this host", address)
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
	c := Client{Account: osuser.Account{UID: uint32(os.Geteuid())}, Config: Config{
		"restapi.listen": server.Listener.Addr().String(), "restapi.authentication.username": "admin",
	}}
	_, err := c.FetchStatus(t.Context())
	require.NoError(t, errors.Join(err, c.CheckMayPause(t.Context())))
}

func TestOtherAccountGetsNoPassword(t *testing.T) {
	var server *httptest.Server
	listen := func() error {
		server = httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		return nil
	}
	owner := osuser.Account{UID: uint32(os.Geteuid())}
	if owner.UID == 0 {
		owner = osuser.Nobody()
		require.NoError(t, owner.Do(listen))
	} else {
		require.NoError(t, listen())
	}
	defer server.Close()
	address := server.Listener.Addr().String()
	c := Client{Account: owner, Config: Config{"restapi.listen": address, "restapi.authentication.username": "admin"}}
	require.NoError(t, c.CheckMayPause(t.Context()))
	c.Account.UID--
	require.ErrorContains(t, c.CheckMayPause(t.Context()), "the password was not sent")
	server.Close()
	require.ErrorIs(t, c.checkListener(address), syscall.ECONNREFUSED)
}
