package pki

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	clusterA = "0aaaaaaa-0000-4000-8000-000000000001"
	nodeC    = "client-node"
	nodeS    = "server-node"
)

func newCA(t testing.TB, cluster string) *CA {
	t.Helper()
	ca, err := NewCA(cluster, time.Now())
	require.NoError(t, err)
	return ca
}

func signNode(t testing.TB, ca *CA, node string, now time.Time) (certPEM, keyPEM []byte) {
	t.Helper()
	keyPEM, csr, err := NewKeyAndCSR()
	require.NoError(t, err)
	certPEM, err = ca.SignCSR(csr, node, "name-"+node, now)
	require.NoError(t, err)
	return certPEM, keyPEM
}

func leafOf(t testing.TB, certPEM []byte) *x509.Certificate {
	t.Helper()
	certs, err := ParseCertificates(certPEM)
	require.NoError(t, err)
	return certs[0]
}
