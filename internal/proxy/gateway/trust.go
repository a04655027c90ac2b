package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

const (
	// minWitnesses is the number of nodes that it takes to make the gateway refuse another one. A signature proves too
	// little, because every node has the CA's key.
	minWitnesses = 2
	// maxLists limits the signatures that one node's revocation lists add to the verification of the other nodes.
	maxLists = 100
)

// trust says which nodes a verifying gateway believes. Each port has its own.
type trust struct {
	given      []string // see Config.CAs
	hasOneName bool     // Config.Hosts has one name, so only addresses and node IDs distinguish the nodes.
	// agreed has the CAs as the last vote of several nodes has left them. The router's lock guards it.
	agreed []string
	// current begins as given. It then follows what the verified nodes report, so that it outlasts a rotation.
	current     atomic.Pointer[[]string]
	hasReplaced atomic.Bool
	revocations atomic.Pointer[[]*tlspolicy.Revocations] // the last lists of each node
	log         *slog.Logger
}

func newTrust(fingerprints []string, log *slog.Logger) *trust {
	t := &trust{given: fingerprints, agreed: fingerprints, log: log}
	t.current.Store(&fingerprints)
	t.revocations.Store(new([]*tlspolicy.Revocations))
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
	witnesses := 0
	for _, lists := range *t.revocations.Load() {
		// A missing or expired list is left to the nodes, which report it.
		if err := lists.CheckChain(chains[0], time.Now()); errors.Is(err, tlspolicy.ErrRevoked) {
			witnesses++
			if witnesses == minWitnesses {
				return err
			}
		}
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

// follow collects the nodes' revocation lists, and trusts the CAs that half of the answering nodes trust. A node that
// answers alone can add a CA, but can remove one only if the gateway has no other node.
func (t *trust) follow(nodes []*node) {
	var revocations []*tlspolicy.Revocations
	for _, n := range t.selectVoters(nodes, func(n *node) bool { return n.revocations != nil }) {
		revocations = append(revocations, n.revocations)
	}
	if !slices.Equal(revocations, *t.revocations.Load()) {
		t.revocations.Store(&revocations)
	}
	voters, votes := t.selectVoters(nodes, (*node).isAnswering), map[string]int{}
	for _, n := range voters {
		for _, key := range slices.Compact(slices.Sorted(slices.Values(n.status.CAKeys))) {
			votes[key]++
		}
	}
	maps.DeleteFunc(votes, func(_ string, count int) bool { return 2*count < len(voters) })
	keys := slices.Collect(maps.Keys(votes))
	if len(keys) == 0 {
		return
	}
	isOther := func(n *node) bool { return !t.isSameNode(n, voters[0]) }
	if len(voters) >= minWitnesses || t.hasOneName && !slices.ContainsFunc(nodes, isOther) {
		t.agreed = keys
	} else {
		keys = append(keys, t.agreed...)
	}
	t.current.Store(&keys)
}

// selectVoters returns the nodes that can vote. A node with several names or addresses appears once.
func (t *trust) selectVoters(nodes []*node, canVote func(*node) bool) (voters []*node) {
	for _, n := range nodes {
		isSame := func(v *node) bool { return t.isSameNode(v, n) }
		if canVote(n) && !slices.ContainsFunc(voters, isSame) {
			voters = append(voters, n)
		}
	}
	return voters
}

func (t *trust) isSameNode(a, b *node) bool {
	return a.address == b.address || a.host == b.host && !t.hasOneName || a.identity != "" && a.identity == b.identity
}

// parseLists returns the revocation lists of a status, or nil if it has none that are usable.
func parseLists(text string) *tlspolicy.Revocations {
	if text == "" || strings.Count(text, "-----BEGIN") > maxLists {
		return nil
	}
	lists, _ := tlspolicy.ParseRevocations(nil, []byte(text)) // The node reports its invalid lists itself.
	return lists
}

// watchRevocation returns a function that reports whether the certificate of an open connection has been revoked. It
// reads the lists only after they have changed.
func (t *trust) watchRevocation(host string, presented []*x509.Certificate) func() bool {
	var checked *[]*tlspolicy.Revocations
	var isRevoked bool
	return func() bool {
		if current := t.revocations.Load(); current != checked {
			checked = current
			isRevoked = errors.Is(t.verify(host, presented), tlspolicy.ErrRevoked)
		}
		return isRevoked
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
