package transport

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

// forgeIdentity builds an identity without the checks of NewNodeTLS, as an attacker or a broken node could.
func forgeIdentity(
	t *testing.T, self Peer, signer *pki.CA, trusts []*pki.CA, node string, issuedAt time.Time, inc uint64,
) *NodeTLS {
	t.Helper()
	cert, key, _, _ := certOf(t, signer, node, issuedAt, inc)
	pair, err := tls.X509KeyPair(cert, key)
	require.NoError(t, err)
	m := &credentials{self: self, leaf: pair, chain: pair, roots: x509.NewCertPool()}
	for _, ca := range trusts {
		m.roots.AddCert(certificateOf(ca))
	}
	n := &NodeTLS{}
	n.cur.Store(m)
	n.incarnation.Store(inc)
	return n
}

// sameKeyCA returns a CA for another cluster that has the same key as ca, as if one CA served two clusters.
func sameKeyCA(ca *pki.CA, cluster string) *pki.CA {
	cert := *certificateOf(ca)
	cert.URIs = []*url.URL{{Scheme: "matriarch", Host: cluster, Path: "/ca"}}
	keyPEM, err := ca.KeyPEM()
	if err != nil {
		panic(err)
	}
	key, _ := pki.ParseKey(keyPEM)
	der, _ := x509.CreateCertificate(rand.Reader, &cert, &cert, key.Public(), key)
	forged, err := pki.LoadCA(pki.EncodeCertificate(&x509.Certificate{Raw: der}), keyPEM)
	if err != nil {
		panic(err)
	}
	return forged
}

func TestHandshakeMatrix(t *testing.T) {
	self := Peer{ClusterID: clusterA, NodeID: nodeC}
	member := func(t *testing.T, ca, _ *pki.CA) *NodeTLS { return identity(t, ca, nodeC, 7) }
	withPostgresCertificate := func(role string) func(*testing.T, *pki.CA, *pki.CA) *NodeTLS {
		return func(t *testing.T, ca, _ *pki.CA) *NodeTLS {
			id := forgeIdentity(t, self, ca, []*pki.CA{ca}, nodeC, time.Now(), 7)
			cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: nodeC, Role: role}, time.Now())
			require.NoError(t, err)
			id.cur.Load().leaf, err = tls.X509KeyPair(cert, key)
			require.NoError(t, err)
			return id
		}
	}
	for _, c := range []struct {
		name   string
		client func(t *testing.T, ca, other *pki.CA) *NodeTLS
		expect string
		want   error
		text   string // part of the dialer's error
		log    string // part of the server's log line; empty if nothing is logged
	}{
		{name: "member", client: member, expect: nodeS},
		{name: "member, any node", client: member},
		{
			name:   "another node expected",
			client: member,
			expect: "33333333", want: ErrOtherNode, text: nodeS, log: "bad certificate",
		},
		{
			name:   "foreign cluster",
			client: func(t *testing.T, _, _ *pki.CA) *NodeTLS { return identity(t, newCA(t, clusterB), nodeC, 7) },
			want:   ErrForeignCluster, text: "this is cluster " + clusterB, log: clusterB,
		},
		{
			name:   "older incarnation",
			client: func(t *testing.T, ca, _ *pki.CA) *NodeTLS { return identity(t, ca, nodeC, 6) },
			want:   ErrOtherIncarnation, text: "this node has 6", log: "this node has 7",
		},
		{
			name:   "newer incarnation",
			client: func(t *testing.T, ca, _ *pki.CA) *NodeTLS { return identity(t, ca, nodeC, 70) },
			want:   ErrOtherIncarnation, text: "this node has 70", log: "this node has 7",
		},
		{
			name:   "right cluster id, foreign CA",
			client: func(t *testing.T, _, other *pki.CA) *NodeTLS { return identity(t, other, nodeC, 7) },
			want:   ErrUntrusted, text: "unknown authority", log: "bad certificate",
		},
		{
			name: "foreign CA that trusts the cluster's CA",
			client: func(t *testing.T, ca, other *pki.CA) *NodeTLS {
				return forgeIdentity(t, self, other, []*pki.CA{ca}, nodeC, time.Now(), 7)
			},
			want: ErrRefused, text: "bad certificate", log: "unknown authority",
		},
		{
			name: "right CA, certificate of another cluster",
			client: func(t *testing.T, ca, _ *pki.CA) *NodeTLS {
				return forgeIdentity(t, self, sameKeyCA(ca, clusterB), []*pki.CA{ca}, nodeC, time.Now(), 7)
			},
			want: ErrRefused, text: "bad certificate", log: clusterB,
		},
		{
			name: "a client certificate for PostgreSQL", client: withPostgresCertificate("postgres"),
			want: ErrRefused, text: "bad certificate", log: "incompatible key usage",
		},
		{
			name: "a server certificate for PostgreSQL", client: withPostgresCertificate(""),
			want: ErrRefused, text: "bad certificate", log: "does not belong to a node",
		},
		{
			name: "expired certificate",
			client: func(t *testing.T, ca, _ *pki.CA) *NodeTLS {
				issuedAt := time.Now().Add(-pki.NodeLifetime - time.Minute)
				return forgeIdentity(t, self, ca, []*pki.CA{ca}, nodeC, issuedAt, 7)
			},
			want: ErrRefused, text: "expired", log: "expired",
		},
		{
			name: "certificate not yet valid",
			client: func(t *testing.T, ca, _ *pki.CA) *NodeTLS {
				return forgeIdentity(t, self, ca, []*pki.CA{ca}, nodeC, time.Now().Add(2*pki.Backdate), 7)
			},
			want: ErrRefused, text: "certificate", log: "not yet valid",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, ca, other := transporttest.NewFakeNet(), newCA(t, clusterA), newCA(t, clusterA)
				var out logs
				cfg := ServerConfig{Identity: identity(t, ca, nodeS, 7), Log: out.logger()}
				m := listen(t, n.Host("n1"), addrS, cfg)
				go echo(m.Listener(KindRaft))
				d := &Dialer{Network: n.Host("n2"), Identity: c.client(t, ca, other)}
				conn, err := d.Dial(t.Context(), KindRaft, addrS, c.expect)
				synctest.Wait() // Wait until the server has logged the result.
				if c.want == nil {
					require.NoError(t, err)
					defer conn.Close()
					ping(t, conn)
					if p, ok := PeerOf(conn); !ok || p != (Peer{ClusterID: clusterA, NodeID: nodeS}) {
						t.Fatalf("peer %v, %v", p, ok)
					}
				} else if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) ||
					!strings.Contains(err.Error(), addrS) {
					t.Fatalf("got %v, want %v with %q", err, c.want, c.text)
				}
				lines := strings.Count(out.String(), "\n")
				isAudited := strings.Contains(out.String(), "result=denied")
				if (c.log == "" && lines != 0) ||
					(c.log != "" && (lines != 2 || !isAudited || !strings.Contains(out.String(), c.log))) {
					t.Fatalf("log %q, want an audit line and one with %q", out.String(), c.log)
				}
			})
		})
	}
}

func TestHandshakeRawClients(t *testing.T) {
	for _, c := range []struct {
		name string
		cfg  func(certs []tls.Certificate) *tls.Config
		log  string
	}{
		{"no certificate", func([]tls.Certificate) *tls.Config {
			return &tls.Config{NextProtos: []string{alpn(KindRPC, clusterA, 1)}}
		}, "certificate"},
		{"no ALPN", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs}
		}, "does not speak"},
		{"foreign ALPN", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs, NextProtos: []string{"h2", "http/1.1"}}
		}, "does not speak"},
		{"unknown kind", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs, NextProtos: []string{alpn("root", clusterA, 1)}}
		}, "does not speak"},
		{"TLS 1.2", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{
				Certificates: certs, NextProtos: []string{alpn(KindRPC, clusterA, 1)}, MaxVersion: tls.VersionTLS12,
			}
		}, "version"},
		{"another incarnation, reported by protocol", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs, NextProtos: []string{alpn(KindRPC, clusterA, 2), alpnIncarnation}}
		}, "this node has 1"},
		{"only refusal protocols offered", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs, NextProtos: []string{alpnNone, alpnIncarnation}}
		}, "does not speak"},
		{"another incarnation, reported by alert", func(certs []tls.Certificate) *tls.Config {
			return &tls.Config{Certificates: certs, NextProtos: []string{alpn(KindRPC, clusterA, 2)}}
		}, "this node has 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
				var out logs
				serverCfg := ServerConfig{Identity: identity(t, ca, nodeS, 1), Log: out.logger()}
				m := listen(t, n.Host("n1"), addrS, serverCfg)
				for _, k := range Kinds() {
					go echo(m.Listener(k))
				}
				raw, err := n.Host("n2").Dial(t.Context(), addrS)
				require.NoError(t, err)
				defer raw.Close()
				cfg := c.cfg([]tls.Certificate{identity(t, ca, nodeC, 1).cur.Load().leaf})
				cfg.InsecureSkipVerify = true
				tc := tls.Client(raw, cfg)
				// This client verifies nothing, and continues until the server stops it.
				_, err = tc.Write([]byte("ping"))
				if err == nil {
					_, err = tc.Read(make([]byte, 1))
				}
				require.Error(t, err, "the server answered")
				synctest.Wait()
				if !strings.Contains(out.String(), c.log) {
					t.Fatalf("log %q does not contain %q", out.String(), c.log)
				}
			})
		})
	}
}

// TestDialRefusesAnExpiredServer checks the dialer's own verification of the validity period. The standard verification
// is off, because the dialer checks no host name.
func TestDialRefusesAnExpiredServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		issuedAt := time.Now().Add(-pki.NodeLifetime - time.Minute)
		old := forgeIdentity(t, Peer{ClusterID: clusterA, NodeID: nodeS}, ca, []*pki.CA{ca}, nodeS, issuedAt, 1)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: old})
		go echo(m.Listener(KindRaft))
		d := &Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeC, 1)}
		_, err := d.Dial(t.Context(), KindRaft, addrS, "")
		require.ErrorIs(t, err, ErrUntrusted)
		require.ErrorContains(t, err, "expired")
	})
}

// TestDialExplainsAlerts checks that the error names the likely cause even if the server sends only a TLS alert, as an
// older version or another program would.
func TestDialExplainsAlerts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		id := identity(t, ca, nodeC, 9)
		for addr, serve := range map[string]func(net.Conn){
			"n1:1": func(c net.Conn) {
				cfg := &tls.Config{Certificates: []tls.Certificate{id.cur.Load().leaf}, NextProtos: []string{"h2"}}
				_ = tls.Server(c, cfg).Handshake()
				c.Close()
			},
			"n1:2": func(c net.Conn) { c.Close() },
			"n1:4": func(c net.Conn) { // another TLS port of Matriarch, such as the API's
				t := tls.Server(c, &tls.Config{Certificates: []tls.Certificate{id.cur.Load().leaf}})
				_, _ = t.Write([]byte{welcome})
				t.Close()
			},
			"n1:3": func(c net.Conn) { _, _ = c.Write([]byte("SSH-2.0-x\r\n")); c.Close() },
		} {
			l, err := n.Host("n1").Listen(addr)
			require.NoError(t, err)
			go func() {
				if c, err := l.Accept(); err == nil {
					serve(c)
				}
			}()
			d := &Dialer{Network: n.Host("n2"), Identity: id}
			_, err = d.Dial(t.Context(), KindRaft, addr, "")
			require.Error(t, err, addr)
			if addr == "n1:1" &&
				(!errors.Is(err, ErrForeignCluster) || !strings.Contains(err.Error(), "or is not a matriarch node")) {
				t.Fatalf("no application protocol: %v", err)
			}
			if addr == "n1:2" && !errors.Is(err, ErrRefused) {
				t.Fatalf("closed immediately: %v", err)
			}
			if addr == "n1:4" &&
				(!errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "chose unexpected protocol")) {
				t.Fatalf("no ALPN: %v", err)
			}
			l.Close()
		}
	})
}

func TestDialHonoursContextAndTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		l, err := n.Host("n1").Listen(addrS) // The listener accepts connections but never responds.
		require.NoError(t, err)
		defer l.Close()
		d := &Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeC, 1)}
		start := time.Now()
		_, err = d.Dial(t.Context(), KindRPC, addrS, "")
		require.ErrorIs(t, err, context.DeadlineExceeded, "default timeout")
		require.Equal(t, 5*time.Second, time.Since(start), "default timeout")
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start = time.Now()
		_, err = d.Dial(ctx, KindRPC, addrS, "")
		require.ErrorIs(t, err, context.Canceled, "cancelled")
		require.Equal(t, time.Second, time.Since(start), "cancelled")
		_, err = d.Dial(ctx, KindRPC, addrS, "")
		require.ErrorIs(t, err, context.Canceled, "already cancelled")
		n.Isolate("n1")
		d.Timeout = 2 * time.Second
		start = time.Now()
		_, err = d.Dial(t.Context(), KindRPC, addrS, "")
		require.ErrorIs(t, err, context.DeadlineExceeded, "own timeout")
		require.Equal(t, 2*time.Second, time.Since(start), "own timeout")
	})
}

// TestConnectionOutlivesDialContext checks that cancelling the context of Dial does not close an established
// connection.
func TestConnectionOutlivesDialContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1)})
		go echo(m.Listener(KindGossip))
		ctx, cancel := context.WithCancel(t.Context())
		d := &Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeC, 1)}
		c, err := d.Dial(ctx, KindGossip, addrS, nodeS)
		require.NoError(t, err)
		defer c.Close()
		cancel()
		time.Sleep(time.Hour)
		ping(t, c)
	})
}

func TestAllowRefusalReachesDialer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		allow := func(k Kind, p Peer) error {
			if p.NodeID == nodeC && k == KindRaft {
				return errors.New("node was removed from the cluster")
			}
			return nil
		}
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Allow: allow})
		go echo(m.Listener(KindRaft))
		go echo(m.Listener(KindRPC))
		d := &Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeC, 1)}
		_, err := d.Dial(t.Context(), KindRaft, addrS, "")
		require.ErrorIs(t, err, ErrRefused)
		require.ErrorContains(t, err, "was removed")
		c, err := d.Dial(t.Context(), KindRPC, addrS, "")
		require.NoError(t, err)
		defer c.Close()
		ping(t, c)
	})
}

func TestIncarnationChangesAtRunTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		server, client := identity(t, ca, nodeS, 1), identity(t, ca, nodeC, 1)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: server})
		go echo(m.Listener(KindRaft))
		d := &Dialer{Network: n.Host("n2"), Identity: client}
		dial := func() error {
			c, err := d.Dial(t.Context(), KindRaft, addrS, nodeS)
			if err == nil {
				c.Close()
			}
			return err
		}
		require.NoError(t, dial())
		server.SetIncarnation(2)
		require.ErrorIs(t, dial(), ErrOtherIncarnation)
		client.SetIncarnation(2)
		require.NoError(t, dial())
	})
}

func TestSwapWhileServing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, old, fresh := transporttest.NewFakeNet(), newCA(t, clusterA), newCA(t, clusterA)
		server, client := identity(t, old, nodeS, 1), identity(t, old, nodeC, 1)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: server})
		go echo(m.Listener(KindRaft))
		d := &Dialer{Network: n.Host("n2"), Identity: client}
		first, err := d.Dial(t.Context(), KindRaft, addrS, nodeS)
		require.NoError(t, err)
		defer first.Close()
		swap := func(id *NodeTLS, node string, signer *pki.CA, bundle []byte) {
			t.Helper()
			cert, key, _, _ := certOf(t, signer, node, time.Now(), 1)
			require.NoError(t, id.Swap(cert, key, bundle))
			c, err := d.Dial(t.Context(), KindRaft, addrS, nodeS)
			require.NoError(t, err, "after swapping %s", node)
			ping(t, c)
			c.Close()
		}
		both := append(old.CertPEM(), fresh.CertPEM()...)
		swap(server, nodeS, old, both)
		swap(client, nodeC, old, both)
		swap(server, nodeS, fresh, both)
		swap(client, nodeC, fresh, both)
		swap(server, nodeS, fresh, fresh.CertPEM())
		swap(client, nodeC, fresh, fresh.CertPEM())
		ping(t, first) // Open connections are not affected.
	})
}

// TestRecheck checks that Recheck closes a connection only if its node is no longer allowed, or its CA is no longer
// trusted.
func TestRecheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, old, fresh := transporttest.NewFakeNet(), newCA(t, clusterA), newCA(t, clusterA)
		server := identity(t, old, nodeS, 1)
		var removed atomic.Bool
		allow := func(k Kind, _ Peer) error {
			if k == KindRaft && removed.Load() {
				return errors.New("node was removed from the cluster")
			}
			return nil
		}
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: server, Allow: allow})
		d := &Dialer{Network: n.Host("n2"), Identity: identity(t, old, nodeC, 1)}
		open := map[Kind]net.Conn{}
		for _, k := range []Kind{KindRaft, KindRPC} {
			go echo(m.Listener(k))
			c, err := d.Dial(t.Context(), k, addrS, nodeS)
			require.NoError(t, err)
			defer c.Close()
			open[k] = c
		}
		want := func(when string, raft, rpc bool) {
			t.Helper()
			m.Recheck()
			for k, lives := range map[Kind]bool{KindRaft: raft, KindRPC: rpc} {
				if err := pingErr(open[k]); (err == nil) != lives {
					t.Errorf("%s, %s: %v", when, k, err)
				}
			}
		}
		want("nothing changed", true, true)
		removed.Store(true)
		want("the node is removed", false, true)
		cert, key, _, _ := certOf(t, fresh, nodeS, time.Now(), 1)
		for _, trusted := range []string{string(old.CertPEM()) + string(fresh.CertPEM()), string(fresh.CertPEM())} {
			require.NoError(t, server.Swap(cert, key, []byte(trusted)))
			want("another CA signs", false, trusted != string(fresh.CertPEM()))
		}
	})
}

// TestUnauthenticatedClientsLearnNothing checks that a client with neither a token nor the cluster's ID gets the same
// short alert for every protocol, and sees no certificate.
func TestUnauthenticatedClientsLearnNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		good := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		other := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Tokens: onlyToken(good)})
		for _, k := range Kinds() {
			go echo(m.Listener(k))
		}
		// ask returns the bytes that the server sent, and the number of certificates that the client saw.
		ask := func(protos ...string) ([]byte, int) {
			raw, err := n.Host("outsider").Dial(t.Context(), addrS)
			require.NoError(t, err)
			defer raw.Close()
			tap, shown := &recorder{Conn: raw}, 0
			c := tls.Client(tap, &tls.Config{
				InsecureSkipVerify: true, NextProtos: protos,
				VerifyConnection: func(cs tls.ConnectionState) error { shown = len(cs.PeerCertificates); return nil },
			})
			_, _ = c.Read(make([]byte, 1)) // the welcome, or an error
			return tap.got.Bytes(), shown
		}
		alert, shown := ask(alpnJoin)
		require.NotEmpty(t, alert, "without a token")
		require.LessOrEqual(t, len(alert), 7, "without a token")
		require.Zero(t, shown, "without a token")
		for name, protos := range map[string][]string{
			"unknown token":          {alpnJoin, tokenProof(pki.HashSecret(other.Secret))},
			"the token's id":         {alpnJoin, alpnToken + good.ID},
			"its hash, not a proof":  {alpnJoin, alpnToken + pki.HashSecret(good.Secret)},
			"the second of two":      {alpnJoin, tokenProof(""), tokenProof(pki.HashSecret(good.Secret))},
			"a proof without a join": {tokenProof(pki.HashSecret(good.Secret))},
			"raft, another cluster":  {alpn(KindRaft, clusterB, 1), alpnIncarnation},
			"rpc, no cluster":        {alpn(KindRPC, "", 1)},
			"gossip, no incarnation": {"matriarch/gossip"},
			"a refusal protocol":     {"matriarch/refused/cluster", alpnIncarnation},
			"a browser":              {"h2", "http/1.1"},
		} {
			if got, shown := ask(protos...); !bytes.Equal(got, alert) || shown != 0 {
				t.Errorf("%s: %d certificates, %x, not %x", name, shown, got, alert)
			}
		}
		for _, protos := range [][]string{nil, {alpnNone}} { // TLS sends a different alert for these offers.
			if got, shown := ask(protos...); len(got) > 7 || shown != 0 {
				t.Errorf("%q: %d certificates, %x", protos, shown, got)
			}
		}
		if _, shown := ask(alpnJoin, tokenProof(pki.HashSecret(good.Secret))); shown != 2 {
			t.Errorf("with the token: %d certificates", shown)
		}
	})
}

// recorder records every byte that the other side sends.
type recorder struct {
	net.Conn
	got bytes.Buffer
}

func (r *recorder) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	r.got.Write(b[:n])
	return n, err
}

// TestJoinWaitsForItsToken checks that a join is retried while a new token replicates to the node, and that an unknown
// token is refused with a hint.
func TestJoinWaitsForItsToken(t *testing.T) {
	admit := func(context.Context, JoinRequest) (JoinResponse, error) {
		return JoinResponse{}, &Error{Code: CodeRefused, Message: "asked"}
	}
	withJoinServers(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinFixture) {
		fresh := pki.NewToken(clusterA, b.ca.Fingerprint(), time.Time{}, "")
		_, err := b.join(t, "n1:7400", fresh, JoinRequest{})
		require.ErrorIs(t, err, ErrRefused, "an unknown token")
		require.ErrorContains(t, err, "token create", "an unknown token")
		time.AfterFunc(time.Second, func() { b.addToken(fresh) })
		if _, err := b.join(t, "n1:7400", fresh, JoinRequest{}); codeOf(err) != CodeRefused {
			t.Errorf("a token that is known a second later: %v", err)
		}
	})
}
