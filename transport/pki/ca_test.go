package pki

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestCAIgnoresIdentityInRequest(t *testing.T) {
	now := time.Unix(1_800_000_000, 0).UTC()
	ca, err := NewCA(clusterA, now)
	require.NoError(t, err)
	// The request asks for another identity and for CA rights. The CA must ignore both.
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	greedy := &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "root"}, DNSNames: []string{"other"},
		IPAddresses: []net.IP{net.IPv4(9, 9, 9, 9)},
		URIs:        []*url.URL{{Scheme: "matriarch", Host: clusterA, Path: "/node/victim"}},
		ExtraExtensions: []pkix.Extension{
			{Id: []int{2, 5, 29, 19}, Critical: true, Value: []byte{0x30, 3, 1, 1, 0xff}},
		},
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, greedy, key)
	require.NoError(t, err)
	certPEM, err := ca.SignCSR(encodePEM(pemCSR, der), nodeC, "pg2", now)
	require.NoError(t, err)
	certs, err := ParseCertificates(certPEM)
	require.NoError(t, err)
	c := certs[0]
	type facts struct {
		Name       string
		URI        string
		Hosts      int
		CA         bool
		From, Till time.Time
		SameKey    bool
	}
	got := facts{
		Name: c.Subject.CommonName, URI: c.URIs[0].String(), Hosts: len(c.DNSNames) + len(c.IPAddresses), CA: c.IsCA,
		From: c.NotBefore, Till: c.NotAfter, SameKey: key.PublicKey.Equal(c.PublicKey),
	}
	want := facts{
		Name: nodeC, URI: "matriarch://" + clusterA + "/node/" + nodeC, Hosts: 0, CA: false,
		From: now.Add(-Backdate), Till: now.Add(NodeLifetime), SameKey: true,
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Fatal(d)
	}
	require.NoError(t, c.CheckSignatureFrom(ca.cert))
}

func TestCALifetimes(t *testing.T) {
	now := time.Unix(1_800_000_000, 0).UTC()
	ca, err := NewCA(clusterA, now)
	require.NoError(t, err)
	if got := ca.cert.NotAfter; !got.Equal(now.Add(CALifetime)) {
		t.Fatalf("the CA expires at %v", got)
	}
	end := func(life time.Duration, at time.Time) time.Time {
		ca.NodeLifetime = life
		cert, _ := signNode(t, ca, nodeS, at)
		certs, err := ParseCertificates(cert)
		require.NoError(t, err)
		return certs[0].NotAfter
	}
	if got := end(time.Hour, now); !got.Equal(now.Add(time.Hour)) {
		t.Errorf("a certificate with a custom lifetime expires at %v", got)
	}
	if got := end(0, ca.Expires()); !got.Equal(ca.Expires().Add(NodeLifetime)) {
		t.Errorf("a certificate from the CA's last moment expires at %v", got)
	}
}

func TestCALoad(t *testing.T) {
	ca, other := newCA(t, clusterA), newCA(t, clusterA)
	key := func(c *CA) []byte {
		k, err := c.KeyPEM()
		require.NoError(t, err)
		return k
	}
	nodeCert, nodeKey := signNode(t, ca, nodeS, time.Now())
	again, err := LoadCA(ca.CertPEM(), key(ca))
	require.NoError(t, err)
	if again.ClusterID() != clusterA || again.Fingerprint() != ca.Fingerprint() {
		t.Fatalf("loaded %s %s", again.ClusterID(), again.Fingerprint())
	}
	fp, err := Fingerprint(ca.CertPEM())
	require.NoError(t, err)
	require.Equal(t, ca.Fingerprint(), fp)
	require.True(t, strings.HasPrefix(fp, "sha256:"), fp)
	require.Len(t, fp, 71)
	cert, _ := signNode(t, again, nodeC, time.Now())
	require.NoError(t, leafOf(t, cert).CheckSignatureFrom(ca.cert),
		"the loaded CA's signature is not valid under the original")
	for _, c := range []struct {
		name      string
		cert, key []byte
		text      string
	}{
		{"key of another CA", ca.CertPEM(), key(other), "does not match the CA certificate"},
		{"node certificate", nodeCert, nodeKey, "not the CA certificate of a Matriarch cluster"},
		{"no certificate", nil, key(ca), "no certificate"},
		{"key as certificate", key(ca), key(ca), "expected a certificate"},
		{"trailing garbage", append(ca.CertPEM(), "rubbish"...), key(ca), "extra data"},
		{"no key", ca.CertPEM(), []byte("x"), "no private key"},
		{"damaged key", ca.CertPEM(), encodePEM(pemKey, []byte("x")), "parse private key"},
		{"damaged certificate", encodePEM(pemCert, []byte("x")), key(ca), "parse certificate"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := LoadCA(c.cert, c.key)
			require.ErrorContains(t, err, c.text)
		})
	}
}

func TestCARefusesRequests(t *testing.T) {
	ca := newCA(t, clusterA)
	_, good, err := NewKeyAndCSR()
	require.NoError(t, err)
	_, edKey, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	ed, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, edKey)
	require.NoError(t, err)
	forged := corruptSignature(t, good)
	for _, c := range []struct {
		name, node, label string
		csr               []byte
		text              string
	}{
		{"empty", nodeS, "n", nil, "no certificate request"},
		{"certificate", nodeS, "n", ca.CertPEM(), "no certificate request"},
		{"garbage", nodeS, "n", encodePEM(pemCSR, []byte("x")), "parse certificate request"},
		{"not signed by its key", nodeS, "n", forged, "invalid signature"},
		{"another kind of key", nodeS, "n", encodePEM(pemCSR, ed), "ECDSA P-256"},
		{"no node", "", "n", good, "node id"},
		{"path in node", "a/../b", "n", good, "node id"},
		{"no name", nodeS, "", good, "node name"},
		{"wildcard", nodeS, "*", good, "node name"},
		{"long name", nodeS, strings.Repeat("n", 65), good, "node name"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := ca.SignCSR(c.csr, c.node, c.label, time.Now())
			require.ErrorContains(t, err, c.text)
		})
	}
	_, err = NewCA("a b", time.Now())
	require.Error(t, err, "an invalid cluster id was accepted")
}

// corruptSignature flips one bit of a request's signature.
func corruptSignature(t *testing.T, csr []byte) []byte {
	t.Helper()
	b, _ := pem.Decode(csr)
	if b == nil {
		t.Fatal("no request")
	}
	b.Bytes[len(b.Bytes)-1] ^= 1
	return pem.EncodeToMemory(b)
}

func TestNodeIDOf(t *testing.T) {
	ca := newCA(t, clusterA)
	nodeCert, _ := signNode(t, ca, nodeC, time.Now())
	postgres, _, err := ca.IssuePostgres(PostgresCert{NodeID: nodeC, Role: "r"}, time.Now())
	require.NoError(t, err)
	all, err := ParseCertificates(postgres)
	require.NoError(t, err)
	for name, c := range map[string]struct {
		cert       *x509.Certificate
		node       string
		ofPostgres bool
	}{
		"PostgreSQL certificate": {all[0], nodeC, true},
		"node certificate":       {leafOf(t, nodeCert), nodeC, false},
		"CA certificate":         {ca.cert, "", false},
	} {
		if got, of := NodeIDOf(c.cert), IsPostgresCertificate(c.cert); got != c.node || of != c.ofPostgres {
			t.Errorf("%s: %q %v", name, got, of)
		}
	}
}
