package pki

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestClientCAsKeepExistingConstraints(t *testing.T) {
	ca, err := NewCA("test", time.Now())
	require.NoError(t, err)
	root := *ca.cert
	root.PermittedDNSDomains, root.ExcludedDNSDomains = []string{"example.com"}, []string{"lab.example.com"}
	der, rootErr := x509.CreateCertificate(rand.Reader, &root, &root, ca.key.Public(), ca.key)
	list, listErr := ca.RevokePostgres([]string{"removed"}, time.Now())
	bundle, bundleErr := BuildClientCAs(ca.CertPEM(), list, append(encodePEM(pemCert, der), ca.CertPEM()...), "boss")
	got, err := ParseCertificates(bundle)
	require.NoError(t, errors.Join(rootErr, listErr, bundleErr, err))
	if !slices.Equal(got[0].ExcludedDNSDomains, []string{NodeDNSName("removed")}) {
		t.Errorf("the cluster's CA excludes %v", got[0].ExcludedDNSDomains)
	}
	if !slices.Equal(got[1].PermittedDNSDomains, root.PermittedDNSDomains) ||
		!slices.Equal(got[1].ExcludedDNSDomains, root.ExcludedDNSDomains) {
		t.Errorf("the external CA permits %v and excludes %v", got[1].PermittedDNSDomains, got[1].ExcludedDNSDomains)
	}
	if !got[2].Equal(got[0]) {
		t.Error("the operator's copy of the cluster's CA is treated as an external CA")
	}
}
