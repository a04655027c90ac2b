package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// trust says which nodes a verifying gateway believes. Each port has its own.
type trust struct {
	given []string // see Config.CAs
	// current begins as given. It then follows what the verified nodes report, so that it outlasts a rotation.
	current     atomic.Pointer[[]string]
	hasReplaced atomic.Bool
	log         *slog.Logger
}

func newTrust(fingerprints []string, log *slog.Logger) *trust {
	t := &trust{given: fingerprints, log: log}
	t.current.Store(&fingerprints)
	return t
}

var errUnknownCA = errors.New("the node's certificate is not signed by a known CA")

// buildConfig returns the TLS configuration for the connections to one host.
func (t *trust) buildConfig(host string) *tls.Config {
	return tlspolicy.Restrict(&tls.Config{
		DynamicRecordSizingDisabled: true,
		InsecureSkipVerify:          true, //nolint:gosec // The roots are known only by their fingerprints.
		VerifyConnection:            func(s tls.ConnectionState) error { return t.verify(host, s.PeerCertificates) },
	})
}

// verify accepts a certificate of a known CA for the host, or for localhost, which all of Matriarch's own have.
func (t *trust) verify(host string, presented []*x509.Certificate) error {
	chains, err := verifyChain(host, presented, *t.current.Load())
	if err != nil {
		return errors.Join(errUnknownCA, err)
	}
	isGiven := func(c *x509.Certificate) bool { return hasFingerprint(c, t.given) }
	if !slices.ContainsFunc(slices.Concat(chains...), isGiven) && !t.hasReplaced.Swap(true) {
		t.log.Warn("the cluster has a new CA: change --ca before the gateway's next start",
			"fingerprint", pki.FingerprintDER(chains[0][len(chains[0])-1].Raw))
	}
	return nil
}

func verifyChain(host string, presented []*x509.Certificate, fingerprints []string) ([][]*x509.Certificate, error) {
	options := x509.VerifyOptions{DNSName: host, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	for _, c := range presented[1:] {
		if hasFingerprint(c, fingerprints) {
			options.Roots.AddCert(c)
		} else {
			options.Intermediates.AddCert(c)
		}
	}
	if presented[0].VerifyHostname(host) != nil {
		options.DNSName = "localhost"
	}
	return presented[0].Verify(options)
}

func hasFingerprint(c *x509.Certificate, fingerprints []string) bool {
	return slices.Contains(fingerprints, proxy.FingerprintKey(c)) ||
		slices.Contains(fingerprints, pki.FingerprintDER(c.Raw))
}

// follow trusts the CAs that half of the answering nodes trust. One node thus cannot override two others.
func (t *trust) follow(nodes []*node) {
	answering, votes := 0, map[string]int{}
	for _, n := range nodes {
		if n.isAnswering() {
			answering++
			for _, key := range slices.Compact(slices.Sorted(slices.Values(n.status.CAKeys))) {
				votes[key]++
			}
		}
	}
	maps.DeleteFunc(votes, func(_ string, count int) bool { return 2*count < answering })
	keys := slices.Collect(maps.Keys(votes))
	if len(keys) > 0 {
		t.current.Store(&keys)
	}
}

// buildConfigForClients returns a TLS configuration for the drivers that insist on TLS by default. No client can verify
// its certificate, which exists only in this process.
func buildConfigForClients() (*tls.Config, error) {
	const name = "gateway"
	ca, err := pki.NewCA(name, time.Now())
	if err != nil {
		return nil, err
	}
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: name, Hosts: []string{"localhost"}}, time.Now())
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	return proxy.BuildConfigForClients(pair), err
}
