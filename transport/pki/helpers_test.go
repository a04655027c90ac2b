package pki

import (
	"crypto/x509"
	"testing"
	"time"
)

const (
	clusterA = "0aaaaaaa-0000-4000-8000-000000000001"
	nodeC    = "client-node"
	nodeS    = "server-node"
)

func newCA(t testing.TB, cluster string) *CA {
	t.Helper()
	ca, err := NewCA(cluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

func signNode(t testing.TB, ca *CA, node string, now time.Time) (certPEM, keyPEM []byte) {
	t.Helper()
	keyPEM, csr, err := NewKeyAndCSR()
	if err != nil {
		t.Fatal(err)
	}
	if certPEM, err = ca.SignCSR(csr, node, "name-"+node, now); err != nil {
		t.Fatal(err)
	}
	return certPEM, keyPEM
}

func leafOf(t testing.TB, certPEM []byte) *x509.Certificate {
	t.Helper()
	certs, err := ParseCertificates(certPEM)
	if err != nil {
		t.Fatal(err)
	}
	return certs[0]
}
