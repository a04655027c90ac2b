package transport

import (
	"context"
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/transport/pki"
)

func TestNodeTLSRejectsMismatchedCredentials(t *testing.T) {
	ca, other, foreign := newCA(t, clusterA), newCA(t, clusterA), newCA(t, clusterB)
	cert, key, caPEM, _ := certOf(t, ca, nodeS, time.Now(), 1)
	_, otherKey, _, _ := certOf(t, ca, nodeS, time.Now(), 1)
	caKey, err := ca.KeyPEM()
	require.NoError(t, err)
	for _, c := range []struct {
		name          string
		cert, key, ca []byte
		text          string
	}{
		{"wrong key", cert, otherKey, caPEM, "load node certificate"},
		{"wrong CA", cert, key, other.CertPEM(), "not signed by the given CA"},
		{"no CA", cert, key, nil, "load CA certificate"},
		{"CA as node", ca.CertPEM(), caKey, caPEM, "does not belong to a node"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := NewNodeTLS(c.cert, c.key, c.ca, 1)
			require.ErrorContains(t, err, c.text)
		})
	}
	id := identity(t, ca, nodeS, 4)
	require.EqualValues(t, 4, id.Incarnation())
	require.Equal(t, Peer{ClusterID: clusterA, NodeID: nodeS}, id.Self())
	require.GreaterOrEqual(t, time.Until(id.Expires()), pki.NodeLifetime-time.Hour)
	for _, signer := range []*pki.CA{ca, foreign} { // another node, another cluster
		c, k, p, _ := certOf(t, signer, nodeC, time.Now(), 1)
		require.ErrorContains(t, id.Swap(c, k, p), "it is for node")
	}
	if id.Self().NodeID != nodeS {
		t.Fatal("a refused swap changed the identity")
	}
}

func TestPeerOfCertificate(t *testing.T) {
	leaf := identity(t, newCA(t, clusterA), nodeC, 1).cur.Load().leaf.Leaf
	p, err := peerOfCert(leaf)
	require.NoError(t, err)
	require.Equal(t, Peer{ClusterID: clusterA, NodeID: nodeC}, p)
}

func arbiterIdentity(t *testing.T, ca *pki.CA) *NodeTLS {
	t.Helper()
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	cert, err := ca.SignArbiterCSR(csr, "arbiter", "third", time.Now())
	require.NoError(t, err)
	id, err := NewNodeTLS(cert, key, ca.CertPEM(), 1)
	require.NoError(t, err)
	return id
}

func TestArbiterCertificateIsNoClientCertificate(t *testing.T) {
	m := arbiterIdentity(t, newCA(t, clusterA)).cur.Load()
	_, err := m.leaf.Leaf.Verify(x509.VerifyOptions{
		Roots: m.roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err == nil || !m.self.IsArbiter {
		t.Errorf("verification as a client certificate gives %v; the node is %+v", err, m.self)
	}
}

func TestArbiterReceivesNoSecret(t *testing.T) {
	var atLeader JoinRequest
	admit := func(_ context.Context, r JoinRequest) (JoinResponse, error) {
		atLeader = r
		return JoinResponse{}, &Error{Code: CodeRefused, Message: "seen"}
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		const addr = "third:7400"
		admitAll := func(Kind, Peer) error { return nil }
		mux, err := Listen(b.net.Host(addr), addr, ServerConfig{
			Identity: arbiterIdentity(t, b.ca), Tokens: b.hashes, Allow: admitAll,
		})
		require.NoError(t, err)
		defer mux.Close()
		join := NewJoinServer(nil, func(_ context.Context, r JoinRequest) (JoinResponse, error) {
			if r.Secret != "" {
				t.Error("the arbiter has received the token's secret")
			}
			return JoinResponse{}, &Error{Code: CodeNotLeader, Leader: "n1:7400"}
		})
		defer join.Close()
		rpc := NewRPCServer(nil)
		defer rpc.Close()
		Register(rpc, "echo", func(_ context.Context, _ Peer, text string) (string, error) {
			if text == "secret" {
				t.Error("the arbiter has received a call for database nodes")
			}
			return text, nil
		})
		go func() { _ = join.Serve(mux.Listener(KindJoin)) }()
		go func() { _ = rpc.Serve(mux.Listener(KindRPC)) }()

		if _, err := b.join(t, addr, b.token, JoinRequest{}); atLeader.Secret != b.token.Secret {
			t.Errorf("the join has not reached the leader: %v", err)
		}
		client := NewClient(&Dialer{Network: b.net.Host("n2"), Identity: identity(t, b.ca, nodeC, 1)})
		defer client.Close()
		require.NoError(t, client.Call(t.Context(), addr, "", "echo", "public", nil))
		err = client.CallDatabaseNode(t.Context(), addr, "", "echo", "secret", nil)
		require.ErrorIs(t, err, ErrArbiter)
		key, _, err := NewUserKey()
		require.NoError(t, err)
		user := &UserDialer{Network: b.net.Host("laptop"), ClusterID: clusterA, Key: key, CAs: b.ca.CertPEM()}
		_, err = user.Dial(t.Context(), addr)
		require.ErrorIs(t, err, ErrArbiter)
	})
}
