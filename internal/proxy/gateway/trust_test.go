package gateway

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// serveVerifiedStatus answers a verifying gateway as a node of the CA, and returns its port.
func serveVerifiedStatus(t *testing.T, address string, ca *pki.CA, id string, s *atomic.Pointer[proxy.PortStatus]) int {
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: id, Hosts: []string{"localhost"}}, time.Now())
	require.NoError(t, err)
	pair, err := tls.X509KeyPair(slices.Concat(cert, ca.CertPEM()), key)
	require.NoError(t, err)
	return serveStatusWith(t, address, pair, s)
}

func serveStatusWith(t *testing.T, address string, pair tls.Certificate, s *atomic.Pointer[proxy.PortStatus]) int {
	l, err := net.Listen("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				io.ReadFull(conn, make([]byte, 8))
				stream := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{pair}})
				for json.NewEncoder(stream).Encode(s.Load()) == nil && poll.Sleep(t.Context(), probeInterval) {
				}
			}()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port
}

func TestRevokedNodeIsNoLongerUsed(t *testing.T) {
	ctx := t.Context()
	ca, err := pki.NewCA("cluster", time.Now())
	require.NoError(t, err)
	var removed, other atomic.Pointer[proxy.PortStatus]
	removed.Store(new(lead(1)))
	other.Store(new(follow(1)))
	port := serveVerifiedStatus(t, "127.0.0.2:0", ca, "removed", &removed)
	serveVerifiedStatus(t, net.JoinHostPort("127.0.0.3", strconv.Itoa(port)), ca, "other", &other)
	serveVerifiedStatus(t, net.JoinHostPort("127.0.0.4", strconv.Itoa(port)), ca, "third", &other)
	r := newRouter(ctx, Port{Remote: uint16(port)}, slog.New(slog.DiscardHandler))
	r.trust = newTrust([]string{proxy.FingerprintKey(tlspolicy.FindCertificates(ca.CertPEM())[0])}, r.log)
	r.setAddresses(ctx, "a", []string{"127.0.0.2"})
	r.setAddresses(ctx, "b", []string{"127.0.0.3"})
	r.setAddresses(ctx, "c", []string{"127.0.0.4"})
	go r.run(ctx)
	await := func(failure problem) {
		t.Helper()
		require.Eventually(t, func() bool {
			r.mu.Lock()
			defer r.mu.Unlock()
			isChosen := r.choice.node == r.nodes[0]
			return r.choice.node != nil && isChosen == (failure == "") && r.nodes[0].failure == failure
		}, time.Minute, 10*time.Millisecond)
	}
	await("")
	r.update(ctx, func() { assert.Equal(t, "removed", r.nodes[0].identity) })

	lists, err := ca.RevokePostgres([]string{"removed"}, time.Now())
	require.NoError(t, err)
	status := follow(1)
	status.CRLs = string(lists)
	other.Store(&status)
	await(hasRevokedCertificate)
}

// Nodes that share an operator's certificate would otherwise be a single witness.
func TestCertificateWithoutNodeIDIdentifiesNoNode(t *testing.T) {
	ctx := t.Context()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour)}
	selfSigned, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	pair := tls.Certificate{Certificate: [][]byte{selfSigned, selfSigned}, PrivateKey: key}
	var status atomic.Pointer[proxy.PortStatus]
	status.Store(new(lead(1)))
	port := serveStatusWith(t, "127.0.0.1:0", pair, &status)
	r := newRouter(ctx, Port{Remote: uint16(port)}, slog.New(slog.DiscardHandler))
	r.trust = newTrust([]string{pki.FingerprintDER(selfSigned)}, r.log)
	r.trust.hasOneName = true
	r.setAddresses(ctx, "a", []string{"127.0.0.1"})
	go r.run(ctx)
	require.Eventually(t, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.choice.node != nil
	}, time.Minute, 10*time.Millisecond)
	r.update(ctx, func() { assert.Empty(t, r.nodes[0].identity) })
}

func TestSessionsOfARevokedNodeEndAfterAGrace(t *testing.T) {
	n := newNode(t.Context(), "", "")
	for range revocationGrace/probeInterval + 1 {
		require.Empty(t, n.findLoss())
		n.recordAnswer(proxy.PortStatus{}, hasRevokedCertificate)
		n.addInterval(proxy.PortStatus{})
	}
	require.Equal(t, hasRevokedCertificate, n.findLoss())
	n.recordAnswer(lead(1), "")
	require.Empty(t, n.findLoss(), "the host has joined again")
}

// listAnswering returns an answering node for each word such as "name/address" or "name/address=identity".
func listAnswering(t *testing.T, words string, status proxy.PortStatus) (nodes []*node) {
	for word := range strings.FieldsSeq(words) {
		location, identity, _ := strings.Cut(word, "=")
		host, address, _ := strings.Cut(location, "/")
		n := newNode(t.Context(), host, address)
		n.identity = identity
		n.isListed = true
		n.revocations = parseLists(status.CRLs)
		n.recordAnswer(status, "")
		nodes = append(nodes, n)
	}
	return nodes
}

func TestOneNodeCannotMakeTheGatewayRefuseAnother(t *testing.T) {
	ca, err := pki.NewCA("cluster", time.Now())
	require.NoError(t, err)
	cert, _, err := ca.IssuePostgres(pki.PostgresCert{NodeID: "healthy", Hosts: []string{"localhost"}}, time.Now())
	require.NoError(t, err)
	presented := tlspolicy.FindCertificates(slices.Concat(cert, ca.CertPEM()))
	lists, err := ca.RevokePostgres([]string{"healthy"}, time.Now())
	require.NoError(t, err)
	require.Nil(t, parseLists(strings.Repeat(string(lists), maxLists+1)))
	for _, c := range []struct {
		senders               string
		hasOneName, isRefused bool
	}{
		{senders: "a/1"},
		{senders: "a/1 a/2"},
		{senders: "a/1 b/1"},
		{senders: "a/1 b/2", isRefused: true},
		{senders: "a/1", hasOneName: true},
		{senders: "a/1 a/2", hasOneName: true, isRefused: true},
		{senders: "a/1=x a/2=y", hasOneName: true, isRefused: true},
		{senders: "a/1=x a/2=x", hasOneName: true},
		{senders: "a/1=x a/2=y"},
		{senders: "a/1=x b/2=x"},
	} {
		for cause, status := range map[error]proxy.PortStatus{
			tlspolicy.ErrRevoked: {CRLs: string(lists)}, errUnknownCA: {CAKeys: []string{"own"}},
		} {
			trusted := newTrust([]string{proxy.FingerprintKey(presented[1])}, slog.New(slog.DiscardHandler))
			trusted.hasOneName = c.hasOneName
			trusted.follow(append(listAnswering(t, c.senders, status), newNode(t.Context(), "healthy", "9")))
			if err := trusted.verify("healthy", presented); c.isRefused {
				require.ErrorIs(t, err, cause, "%+v", c)
			} else {
				require.NoError(t, err, "%+v", c)
			}
		}
	}
}

func TestOnlyNodeReplacesTheCA(t *testing.T) {
	trusted := newTrust([]string{"old"}, slog.New(slog.DiscardHandler))
	trusted.hasOneName = true
	trusted.follow(listAnswering(t, "a/1=x a/2=x", proxy.PortStatus{CAKeys: []string{"new"}}))
	require.Equal(t, []string{"new"}, *trusted.current.Load())
}
