package gateway

import (
	"crypto/tls"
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
