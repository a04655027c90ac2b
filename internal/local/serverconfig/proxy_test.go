package serverconfig

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

func TestFindOwnExposure(t *testing.T) {
	toWorkers := func(p *config.Proxy) { p.Worker.Listen = ":1" }
	toStandbys := func(p *config.Proxy) { p.Standby.Listen = ":1" }
	for name, c := range map[string]struct {
		address, line string
		edit          func(*config.Proxy)
		exposed       bool
	}{
		"no proxy":        {"10.0.0.1", "host all all all trust", func(*config.Proxy) {}, false},
		"a worker's port": {"10.0.0.1", "host all all all trust", toWorkers, false},
		"standbys":        {"10.0.0.1", "host all all all ident", toStandbys, true},
		"its network":     {"10.0.0.1", "host all all 10.0.0.0/8 trust", nil, true},
		"loopback only":   {"10.0.0.1", "host all all 127.0.0.1/32 trust", nil, false},
		"Debian's name":   {"127.0.1.1", "host all all 127.0.0.1/32 trust", nil, true},
		"a name":          {"localhost", "host all all 127.0.0.1/32 trust", nil, true},
	} {
		cfg := config.Default()
		cfg.Advertise, cfg.PostgreSQL.Advertise = c.address+":7400", c.address+":5432"
		cfg.PostgreSQL.HBA = []string{c.line}
		if c.edit == nil {
			cfg.Proxy.Primary.Listen = ":1"
		} else {
			c.edit(&cfg.Proxy)
		}
		if got := FindOwnExposure(t.Context(), cfg); (got.Code != "") != c.exposed {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestAddInterfaceAddresses(t *testing.T) {
	list := func() ([]net.Addr, error) {
		return []net.Addr{
			&net.IPNet{IP: net.ParseIP("10.0.0.5"), Mask: net.CIDRMask(24, 32)},
			&net.IPNet{IP: net.ParseIP("fe80::1"), Mask: net.CIDRMask(64, 128)},
		}, nil
	}
	for _, c := range []struct{ host, resolved, want string }{
		{"db1", "127.0.1.1", "[127.0.1.1 10.0.0.5]"},
		{"db1", "::1", "[::1 10.0.0.5]"},
		{"db1", "10.1.0.5", "[10.1.0.5]"},
		{"localhost", "127.0.0.1", "[127.0.0.1]"},
		{"127.0.1.1", "127.0.1.1", "[127.0.1.1]"},
	} {
		got, err := addInterfaceAddresses(c.host, []netip.Addr{netip.MustParseAddr(c.resolved)}, list)
		require.NoError(t, err, c)
		require.Equal(t, c.want, fmt.Sprint(got), "%+v: %+v", c, got)
	}
}

func TestChooseProxyAddress(t *testing.T) {
	for listen, want := range map[string]string{
		"": "", ":1": "db1:1", "[::]:1": "db1:1", "10.0.0.1:1": "db1:1", "10.9.0.1:1": "10.9.0.1:1", "127.0.0.1:1": "",
	} {
		cfg := config.Default()
		cfg.PostgreSQL.Listen, cfg.PostgreSQL.Advertise = "10.0.0.1:5432", "db1:5432"
		if got := chooseProxyAddress(cfg, listen); got != want {
			t.Errorf("%q: got %q, want %q", listen, got, want)
		}
		cfg.Proxy.ProxyProtocol = true
		if chooseProxyAddress(cfg, listen) != "" {
			t.Errorf("%q is advertised although it needs a PROXY header", listen)
		}
	}
}
