package routing

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/proxy"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestOneAddressGetsHalfOfTheConnectionsByDefault(t *testing.T) {
	cfg := config.Default().Proxy
	cfg.Primary.Listen = ":6433"
	if l := proxyListeners(cfg)[0]; l.MaxPerClient != l.MaxConns/2 {
		t.Errorf("one address may have %d of %d connections", l.MaxPerClient, l.MaxConns)
	}
}

func TestVerifiersOfMatriarchsRolesAreWithheld(t *testing.T) {
	n := pgtest.NewNode(t)
	for _, role := range []string{n.Host.Superuser, n.Host.ReplicationUser, pgformat.ManagerRole, pgformat.ProbeRole} {
		if v, err := readVerifier(t.Context(), n.Instance, proxy.VerifierRequest{Role: []byte(role)}); !v.IsWithheld {
			t.Errorf("%s: got %v, %v", role, v, err)
		}
	}
}

func TestRestrictsTLS13(t *testing.T) {
	if restrictsTLS13(map[string]string{"ssl_ecdh_curve": "prime256v1", "ssl_ciphers": "AESGCM"}) {
		t.Error("a policy that the proxy enforces makes sessions pass through")
	}
	if !restrictsTLS13(map[string]string{"ssl_tls13_ciphers": "TLS_AES_256_GCM_SHA384"}) {
		t.Error("the proxy ignores the ciphers")
	}
	for value, want := range map[string][]tls.CurveID{
		"secp384r1": {tls.CurveP384}, "?*X25519MLKEM768/X448:P-521": {tls.X25519MLKEM768, tls.CurveP521},
		"brainpoolP384r1": nil, "X25519:P-384:-X25519": nil,
	} {
		curves, _ := parseCurves(value)
		require.Equal(t, want, curves, value)
		require.Equal(t, want == nil, restrictsTLS13(map[string]string{"SSL_groups": value}), value)
	}
}
