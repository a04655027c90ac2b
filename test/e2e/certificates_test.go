package e2e

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/test/harness/cluster"
)

// TestCertificates checks that certificates are replaced without disruption. Certificates from the cluster's CA are
// renewed automatically, and the operator's own certificates are reloaded from disk.
func TestCertificates(t *testing.T) {
	t.Parallel()
	const life = 12 * time.Second
	c := cluster.New(t)
	n1, n2 := c.NewNode("n1", 0), c.NewNode("n2", 0)
	own := filepath.Join(c.Dir, "own")
	require.NoError(t, os.Mkdir(own, 0o700))
	certFile, keyFile := filepath.Join(own, "n1.crt"), filepath.Join(own, "n1.key")
	caFile := filepath.Join(own, "ca.crt")
	ownCA, other := newAuthority(t, "own"), newAuthority(t, "other")
	put := func(cert, key, cas []byte) {
		t.Helper()
		for path, data := range map[string][]byte{keyFile: key, certFile: cert, caFile: cas} {
			require.NoError(t, os.WriteFile(path, data, 0o600))
		}
	}
	soon, past := time.Now().Add(time.Hour), time.Now().Add(-time.Minute)
	first, firstKey := ownCA.issue(n1.IP, past, soon)
	put(first, firstKey, ownCA.pem())

	configure := func(n *cluster.Node) {
		t.Helper()
		cfg, err := config.Load(n.Config())
		require.NoError(t, err)
		cfg.API.TLS, cfg.Certificates.Lifetime, cfg.Certificates.CAFile = "on", life, caFile
		if n == n1 { // n2 gets all its certificates from the cluster's CA.
			cfg.Certificates.CertFile, cfg.Certificates.KeyFile = certFile, keyFile
		}
		require.NoError(t, cfg.Save(n.Config()))
	}
	r := n1.BootstrapOnly()
	wantExitZero(t, r)
	configure(n1)
	n1.Start()
	c.WaitPrimary(0)
	c.Eventually("n2 joins the cluster", func() error { // A node that has just started may refuse the join.
		if r := n2.JoinOnly(cluster.ParseToken(t, r.Out), n1.Peer()); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Err)
		}
		return nil
	})
	configure(n2)
	n2.Start()
	c.WaitHealthy()
	w := c.Write(0)
	before, failed := describeProcesses(t, c, n1, n2), len(w.Refused())
	unmoved := func(t *testing.T) {
		t.Helper()
		if now := describeProcesses(t, c, n1, n2); now != before {
			t.Errorf("a process was restarted, a connection was closed, or an election was held:\n%s\n%s", before, now)
		}
		if errs := w.Refused()[failed:]; len(errs) > 0 {
			t.Errorf("writes failed: %v", errs)
		}
	}

	id, err := statedir.Dir(n1.Dir).Load()
	require.NoError(t, err)
	nodes := "matriarch/rpc/" + id.ClusterID + "/1"
	c.Run("automatic renewal", func(t *testing.T) {
		type was struct {
			raw string
			end time.Time
		}
		began, old := time.Now(), map[string]was{}
		ports := map[string]string{
			"n1 peers": n1.Peer(), "n2 peers": n2.Peer(), "n2 PostgreSQL": n2.PG(),
			"n2 API": n2.API(),
		}
		for what, addr := range ports {
			leaf := servedCertificate(t, addr, nodes)
			if left := time.Until(leaf.NotAfter); left > life {
				t.Fatalf("%s serves a certificate that is valid for another %s", what, left)
			}
			old[what] = was{string(leaf.Raw), leaf.NotAfter}
		}
		for what, addr := range ports {
			c.Eventually(what+" serves a new certificate", func() error {
				leaf := servedCertificate(t, addr, nodes)
				if string(leaf.Raw) == old[what].raw {
					return fmt.Errorf("the certificate is unchanged after %s", time.Since(began).Round(time.Second))
				}
				if made := leaf.NotAfter.Add(-life); made.After(old[what].end) {
					t.Errorf("the certificate was issued %s after the previous one expired", made.Sub(old[what].end))
				}
				return nil
			})
		}
		c.Eventually("all original certificates have expired", func() error {
			if left := life - time.Since(began); left > 0 {
				return fmt.Errorf("%s left", left)
			}
			return nil
		})
		unmoved(t)
		for what, addr := range ports {
			if leaf := servedCertificate(t, addr, nodes); time.Now().After(leaf.NotAfter) {
				t.Errorf("%s serves an expired certificate", what)
			}
		}
		reconnect(t, c, n1) // The new connection uses the renewed certificates.
		w.WaitAck()
		before, failed = describeProcesses(t, c, n1, n2), len(w.Refused())
	})

	c.Run("the operator's files are reloaded", func(t *testing.T) {
		shows := func(t *testing.T, cert []byte) {
			t.Helper()
			for what, addr := range map[string]string{"PostgreSQL": n1.PG(), "the API": n1.API()} {
				c.Eventually(what+" serves the certificate", func() error {
					der := servedCertificate(t, addr, nodes).Raw
					got := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
					if !bytes.Equal(got, cert) {
						return fmt.Errorf("another certificate is served")
					}
					return nil
				})
			}
		}
		refused := func(t *testing.T, words string) {
			t.Helper()
			c.Eventually("the certificate is refused with an explanation", func() error {
				r := n2.CLI("certificates", "show")
				if r.Code != 1 || !strings.Contains(r.Err, "n1") || !strings.Contains(r.Err, words) ||
					!strings.Contains(n1.Log(), words) {
					return fmt.Errorf("exit %d, want %q\n%s%s", r.Code, words, r.Out, r.Err)
				}
				return nil
			})
		}
		shows(t, first)
		next, nextKey := ownCA.issue(n1.IP, past, soon)
		put(next, nextKey, ownCA.pem())
		shows(t, next)
		c.Eventually("certificates show succeeds", func() error {
			if r := n2.CLI("certificates", "show"); r.Code != 0 {
				return fmt.Errorf("exit %d: %s", r.Code, r.Err)
			}
			return nil
		})

		put(first, nextKey, ownCA.pem())
		refused(t, "key and certificate do not match")
		shows(t, next)
		expired, expiredKey := ownCA.issue(n1.IP, past.Add(-time.Hour), past)
		put(expired, expiredKey, ownCA.pem())
		refused(t, "certificate expired at")
		shows(t, next)
		foreign, foreignKey := other.issue(n1.IP, past, soon)
		put(foreign, foreignKey, ownCA.pem())
		refused(t, "not signed by a CA that the nodes trust")
		shows(t, next)
		unmoved(t)
		reconnect(t, c, n1)
		w.WaitAck()
		failed = len(w.Refused())

		put(foreign, foreignKey, append(ownCA.pem(), other.pem()...)) // n2 uses the same CA file.
		shows(t, foreign)
		c.Eventually("n2 trusts the second CA", func() error {
			b, err := os.ReadFile(filepath.Join(n2.Dir, "pg", "tls", "ca.crt"))
			if err != nil || !bytes.Contains(b, other.pem()) {
				return fmt.Errorf("not yet (%w)", err)
			}
			return nil
		})
		reconnect(t, c, n1)
		w.WaitAck()
		before, failed = describeProcesses(t, c, n1, n2), len(w.Refused())
		w.WaitAck()
		unmoved(t)
	})
	w.Check()
}

// describeProcesses returns the WAL senders, the process IDs of the nodes, the Raft term and the epoch as text.
func describeProcesses(t *testing.T, c *cluster.Cluster, nodes ...*cluster.Node) string {
	t.Helper()
	out := "senders " + walSenderPIDs(t, c)
	for _, n := range nodes {
		for _, p := range []cluster.Component{cluster.Agent, cluster.Sentinel, cluster.Postmaster} {
			out += fmt.Sprintf(", %s of %s %d", p, n.Name, n.PID(p))
		}
	}
	st := c.Status()
	return out + fmt.Sprintf(", term %d, epoch %s", st.Raft.Term, st.State.Groups[0].Epoch)
}

// reconnect terminates the replication connection and waits until the standby is streaming again.
func reconnect(t *testing.T, c *cluster.Cluster, p *cluster.Node) {
	t.Helper()
	before := walSenderPIDs(t, c)
	p.Exec(cluster.Database, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
	c.Eventually("the standby streams again", func() error {
		now, err := cluster.Query[string](p, cluster.Database,
			"SELECT coalesce(string_agg(pid::text, ' '), '') FROM pg_stat_replication WHERE state = 'streaming'")
		if err != nil || now == "" || now == before {
			return fmt.Errorf("senders %q: %w", now, err)
		}
		return nil
	})
	c.WaitHealthy()
}

// servedCertificate returns the certificate that a PostgreSQL, HTTPS or peer port presents. The parameter nodes is the
// ALPN protocol of the peer port, which contains the cluster ID.
func servedCertificate(t *testing.T, addr, nodes string) *x509.Certificate {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	require.NoError(t, err)
	defer raw.Close()
	if deadline, ok := ctx.Deadline(); ok {
		_ = raw.SetDeadline(deadline)
	}
	//nolint:gosec // The caller inspects the certificate.
	cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"http/1.1", nodes}}
	if strings.HasSuffix(addr, ":6432") {
		cfg.NextProtos = nil
		answer := make([]byte, 1)
		_, err = raw.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}) // SSLRequest
		if err == nil {
			_, err = io.ReadFull(raw, answer)
		}
		require.NoError(t, err, "%s has no TLS", addr)
		require.EqualValues(t, 'S', answer[0], "%s has no TLS", addr)
	}
	conn := tls.Client(raw, cfg)
	require.NoError(t, conn.HandshakeContext(ctx), "TLS handshake with %s", addr)
	return conn.ConnectionState().PeerCertificates[0]
}

// authority is a CA that is not the cluster's.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T, name string) authority {
	t.Helper()
	a := authority{t: t}
	var err error
	a.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	x := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, x, x, a.key.Public(), a.key)
	if err == nil {
		a.cert, err = x509.ParseCertificate(der)
	}
	require.NoError(t, err)
	return a
}

func (a authority) pem() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// issue creates a server certificate and its key.
func (a authority) issue(ip string, from, to time.Time) (certPEM, keyPEM []byte) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(a.t, err)
	x := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "db"},
		IPAddresses: []net.IP{net.ParseIP(ip)}, DNSNames: []string{ip}, NotBefore: from, NotAfter: to,
	}
	der, err := x509.CreateCertificate(rand.Reader, x, a.cert, key.Public(), a.key)
	require.NoError(a.t, err)
	raw, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(a.t, err)
	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return certPEM, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})
}
