package routing

import (
	"crypto/tls"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/access"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
	"matriarch/transport/rpc"
)

func TestPolicyFollowsTheRunningServer(t *testing.T) {
	n := pgtest.Primary(t)
	reader := &policyReader{pg: n.Instance}
	read := func() access.Policy {
		policy, err := reader.read(t.Context(), rpc.None{})
		require.NoError(t, err)
		return policy
	}
	l := access.Login{
		Client: netip.MustParseAddr("192.0.2.7"), Proxy: netip.MustParseAddr("127.0.0.1"), Encryption: access.TLS,
	}
	require.NoError(t, read().Check(l), "the default rules, with a hidden login")
	require.False(t, read().RestrictsTLS)

	n.SQL("CREATE ROLE staff; CREATE ROLE team IN ROLE staff; CREATE ROLE bob IN ROLE team; CREATE ROLE eve SUPERUSER")
	n.Host.HBA = []string{"host all +staff,+missing 192.0.2.0/24 reject", pgformat.DefaultLine}
	n.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	l.Database = "app"
	for user, want := range map[string]error{"staff": access.ErrRejected, "bob": access.ErrRejected, "eve": nil} {
		l.User = user
		require.Equal(t, want, read().Check(l), user)
	}

	n.SQL("ALTER SYSTEM SET ssl_ecdh_curve = secp384r1")
	n.SQL("SELECT pg_reload_conf()")
	n.Eventually("the policy has the curve", func(pgmanager.Observation) bool { return read().Curves != nil })
	require.Equal(t, []tls.CurveID{tls.CurveP384}, read().Curves)
	require.False(t, read().RestrictsTLS)
}
