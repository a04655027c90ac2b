package transport

import (
	"strings"
	"testing"
	"time"

	"matriarch/transport/pki"
)

func TestNodeTLSRefusesWhatDoesNotFit(t *testing.T) {
	ca, other, foreign := newCA(t, clusterA), newCA(t, clusterA), newCA(t, clusterB)
	cert, key, caPEM, _ := certOf(t, ca, nodeS, time.Now(), 1)
	_, otherKey, _, _ := certOf(t, ca, nodeS, time.Now(), 1)
	caKey, err := ca.KeyPEM()
	if err != nil {
		t.Fatal(err)
	}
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
			if _, err := NewNodeTLS(c.cert, c.key, c.ca, 1); err == nil || !strings.Contains(err.Error(), c.text) {
				t.Fatalf("got %v, want %q", err, c.text)
			}
		})
	}
	id := identity(t, ca, nodeS, 4)
	if id.Incarnation() != 4 || id.Self() != (Peer{ClusterID: clusterA, NodeID: nodeS}) || time.Until(id.Expires()) < pki.NodeLifetime-time.Hour {
		t.Fatalf("%d %v %v", id.Incarnation(), id.Self(), id.Expires())
	}
	for _, signer := range []*pki.CA{ca, foreign} { // another node, another cluster
		c, k, p, _ := certOf(t, signer, nodeC, time.Now(), 1)
		if err := id.Swap(c, k, p); err == nil || !strings.Contains(err.Error(), "it names node") {
			t.Fatalf("got %v", err)
		}
	}
	if id.Self().NodeID != nodeS {
		t.Fatal("a refused swap had effect")
	}
}

func TestPeerOfCertificate(t *testing.T) {
	leaf := identity(t, newCA(t, clusterA), nodeC, 1).cur.Load().leaf.Leaf
	if p, err := peerOfCert(leaf); err != nil || p != (Peer{ClusterID: clusterA, NodeID: nodeC}) {
		t.Fatalf("%v, %v", p, err)
	}
}
