package transport

import (
	"crypto/tls"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/transport/pki"
	"matriarch/transport/transporttest"
)

// TestOnlyNodesReachGossip shows that no byte from an unauthenticated client is passed to memberlist, which does not
// limit the size of every message (decision 15).
func TestOnlyNodesReachGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		token := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Tokens: knowing(token)})
		go echo(m.Listener(KindGossip))
		gossip := alpn(KindGossip, clusterA, 1)
		member := identity(t, ca, nodeC, 1).cur.Load().leaf
		for _, c := range []struct {
			name     string
			cert     tls.Certificate
			protocol string
			admitted bool
		}{
			{"a member", member, gossip, true},
			{"no certificate", tls.Certificate{}, gossip, false},
			{"a user's key", userKey(t).cert, gossip, false},
			{"another CA", identity(t, newCA(t, clusterA), nodeC, 1).cur.Load().leaf, gossip, false},
			{"another cluster", identity(t, newCA(t, clusterB), nodeC, 1).cur.Load().leaf, gossip, false},
			{"another incarnation", member, alpn(KindGossip, clusterA, 2), false},
		} {
			conn, err := dialTLS(t.Context(), n.Host("n2"), addrS, &tls.Config{
				InsecureSkipVerify: true, NextProtos: []string{c.protocol},
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return &c.cert, nil
				},
			}, 0)
			if err == nil {
				err = pingErr(conn)
				conn.Close()
			}
			if (err == nil) != c.admitted {
				t.Errorf("%s: admitted is %t, error %v", c.name, err == nil, err)
			}
		}
	})
}
