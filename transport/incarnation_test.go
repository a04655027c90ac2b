package transport

import (
	"crypto/tls"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

// incarnationClaims collects the calls of OnNewerIncarnation.
type incarnationClaims []string

func (c *incarnationClaims) add(p Peer, incarnation uint64) {
	*c = append(*c, fmt.Sprint(p.NodeID, " ", incarnation))
}

func TestOlderSideLearnsOfNewerIncarnation(t *testing.T) {
	for _, tc := range []struct {
		client, server           uint64
		wantClient, wantByServer incarnationClaims
	}{
		{client: 9, server: 10, wantClient: incarnationClaims{nodeS + " 10"}},
		{client: 10, server: 9, wantByServer: incarnationClaims{nodeC + " 10"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
			var byClient, byServer incarnationClaims
			cfg := ServerConfig{Identity: identity(t, ca, nodeS, tc.server), OnNewerIncarnation: byServer.add}
			listen(t, n.Host("n1"), addrS, cfg)
			d := Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeC, tc.client)}
			d.OnNewerIncarnation = byClient.add
			_, err := d.Dial(t.Context(), KindRaft, addrS, nodeS)
			require.ErrorIs(t, err, ErrOtherIncarnation, "dial")
			synctest.Wait()
			if !slices.Equal(byClient, tc.wantClient) || !slices.Equal(byServer, tc.wantByServer) {
				t.Errorf("%+v: the client learned %q, the server %q", tc, byClient, byServer)
			}
		})
	}
}

// forgedCertificates returns certificates that do not authenticate a node of the CA's cluster.
func forgedCertificates(t *testing.T, ca *pki.CA) map[string]tls.Certificate {
	leaf := func(ca *pki.CA) tls.Certificate { return identity(t, ca, nodeC, 1).cur.Load().leaf }
	copied := leaf(ca)
	copied.PrivateKey = leaf(ca).PrivateKey
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: nodeC, Role: "postgres"}, time.Now())
	require.NoError(t, err)
	postgres, err := tls.X509KeyPair(cert, key)
	require.NoError(t, err)
	return map[string]tls.Certificate{
		"none": {}, "another CA": leaf(newCA(t, clusterA)), "a node's, without its key": copied, "PostgreSQL": postgres,
	}
}

func TestUnauthenticatedClientCannotClaimIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		var claims incarnationClaims
		config := ServerConfig{Identity: identity(t, ca, nodeS, 1), OnNewerIncarnation: claims.add}
		listen(t, n.Host("n1"), addrS, config)
		newer := []string{alpn(KindRPC, clusterA, 2), alpnIncarnation}
		for name, cert := range forgedCertificates(t, ca) {
			for _, offers := range [][]string{newer, append(newer, alpnUser(clusterA)), append(newer, alpnJoin)} {
				_, err := dialTLS(t.Context(), n.Host("n2"), addrS, &tls.Config{
					InsecureSkipVerify: true, NextProtos: offers,
					GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
						return &cert, nil
					},
				}, 0)
				synctest.Wait()
				require.Error(t, err, "certificate %q, offers %q", name, offers)
				require.NotErrorIs(t, err, ErrOtherIncarnation, "certificate %q, offers %q", name, offers)
				require.Empty(t, claims, "certificate %q, offers %q", name, offers)
			}
		}
	})
}

func TestUnauthenticatedServerCannotClaimIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		ln, err := n.Host("n1").Listen(addrS)
		require.NoError(t, err)
		defer ln.Close()
		var claims incarnationClaims
		d := Dialer{Network: n.Host("n2"), Identity: identity(t, ca, nodeS, 1), OnNewerIncarnation: claims.add}
		for name, cert := range forgedCertificates(t, ca) {
			go func() {
				if raw, err := ln.Accept(); err == nil {
					defer raw.Close()
					cfg := &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{alpnIncarnation}}
					answerIncarnation(tls.Server(raw, cfg), 2)
				}
			}()
			_, err := d.Dial(t.Context(), KindRaft, addrS, "")
			require.Error(t, err, "certificate %q", name)
			require.Empty(t, claims, "certificate %q", name)
		}
	})
}
