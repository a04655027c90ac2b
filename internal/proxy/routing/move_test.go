package routing

import (
	"testing"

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
	if !restrictsTLS13(map[string]string{"ssl_ecdh_curve": "secp384r1"}) {
		t.Error("the proxy ignores the curve")
	}
}
