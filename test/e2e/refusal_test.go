package e2e

import (
	"crypto/tls"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// wantOneLineError checks that a command exited with the given code and printed a one-line error that contains all of
// want. Only its detail and its hint may follow that line.
func wantOneLineError(t *testing.T, r cluster.Result, code int, want ...string) {
	t.Helper()
	if r.Code != code {
		t.Errorf("exit %d, want %d: %s%s", r.Code, code, r.Out, r.Err)
	}
	joined := strings.NewReplacer("\nDETAIL:", "", "\nHINT:", "").Replace(strings.TrimSpace(r.Err))
	if got := strings.Count(joined, "\n"); got != 0 {
		t.Errorf("%d lines, want one: %s", got+1, r.Err)
	}
	for _, s := range want {
		if !strings.Contains(r.Err, s) {
			t.Errorf("%q does not mention %q", r.Err, s)
		}
	}
	if strings.Contains(r.Err, "goroutine ") {
		t.Errorf("the command panicked: %s", r.Err)
	}
}

// wantNoNodeFiles checks that the host has none of the files of a node.
func wantNoNodeFiles(t *testing.T, n *cluster.Node) {
	t.Helper()
	paths := []string{n.Config(), n.Dir + "/identity.json", n.Dir + "/secrets", n.Dir + "/tls", n.DataDir()}
	for _, path := range paths {
		if _, err := os.Stat(path); err == nil {
			t.Errorf("%s exists after a refusal", path)
		}
	}
}

// TestJoinRefusals checks that a refused join or bootstrap reports the reason and changes nothing.
func TestJoinRefusals(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	n1 := c.Bootstrap("n1", "--token-ttl", "3s")
	c.WaitPrimary(0)
	good := n1.NewToken("--uses", "20")
	members := len(c.State().Nodes)

	foreign := c.NewNode("foreign", 0)
	r := foreign.BootstrapOnly()
	if r.Code != 0 {
		t.Fatal(r.Err)
	}
	foreignToken := cluster.ParseToken(t, r.Out)
	host := c.NewNode("host", 0)

	change := func(token string, f func(*pki.Token)) string {
		t.Helper()
		x, err := pki.ParseToken(token)
		require.NoError(t, err)
		f(&x)
		out, err := x.Encode()
		require.NoError(t, err)
		return out
	}

	c.Run("tokens", func(t *testing.T) {
		c.Eventually("the first token has expired", func() error {
			if x, err := pki.ParseToken(c.Token); err != nil || x.Expired(time.Now()) {
				return err
			}
			return errNotYet
		})
		revoked := n1.NewToken()
		x, _ := pki.ParseToken(revoked)
		if r := n1.CLI("token", "revoke", x.ID); r.Code != 0 {
			t.Fatal(r.Err)
		}
		for _, bad := range []struct{ what, token, want string }{
			{"truncated", good[:len(good)-4], "damaged"},
			{"of another cluster", foreignToken, ""},
			{"with another secret", change(good, func(x *pki.Token) {
				x.Secret = strings.Repeat("A", 43)
			}), "not known"},
			{"with another id", change(good, func(x *pki.Token) { x.ID = "00000000" }), "not known"},
			{"with another fingerprint", change(good, func(x *pki.Token) {
				x.CAFingerprint = "sha256:" + strings.Repeat("0", 64)
			}), "fingerprint"},
			{"expired", c.Token, "expired"},
			{"expired, with its date changed", change(c.Token, func(x *pki.Token) {
				x.Expires = time.Now().Add(time.Hour).Unix()
			}), "expired"},
			{"revoked", revoked, "not known"},
		} {
			t.Run(bad.what, func(t *testing.T) {
				wantOneLineError(t, host.JoinOnly(bad.token, n1.Peer()), 1, bad.want)
				wantNoNodeFiles(t, host)
			})
		}
	})

	c.Run("no token", func(t *testing.T) {
		for _, protos := range [][]string{
			nil,
			{"matriarch/join/1"},
			{"matriarch/rpc/" + foreign.Name + "/1"},
			{"matriarch/join/1", "matriarch/token/" + strings.Repeat("0", 64)},
		} {
			_, err := tls.Dial("tcp", n1.Peer(), &tls.Config{
				InsecureSkipVerify: true, NextProtos: protos, //nolint:gosec // Any certificate fails the test.
				VerifyConnection: func(cs tls.ConnectionState) error {
					t.Errorf("%q: the server presented the certificate of %s", protos, cs.PeerCertificates[0].Subject)
					return nil
				},
			})
			require.Error(t, err, protos)
		}
	})

	c.Run("names and data", func(t *testing.T) {
		taken := c.NewNode("n1-again", 0)
		taken.Name = "n1"
		wantOneLineError(t, taken.JoinOnly(good, n1.Peer()), 1, "n1")
		wantNoNodeFiles(t, taken)

		wantOneLineError(t, foreign.JoinOnly(good, n1.Peer()), 1, "the token is for cluster", "nothing was changed")

		other := c.NewNode("other-data", 0)
		initDB(t, other)
		wantOneLineError(t, other.JoinOnly(good, n1.Peer()), 1, "system identifier", "move the directory away")
		_, err := os.Stat(other.Config())
		require.Error(t, err, "the refused join created a configuration file")
	})

	c.Run("clock and version", func(t *testing.T) {
		for _, bad := range []struct {
			what, want string
			change     func(*transport.JoinRequest)
		}{
			{"an hour late", "clock", func(r *transport.JoinRequest) { r.Now = r.Now.Add(-time.Hour) }},
			{"an hour early", "clock", func(r *transport.JoinRequest) { r.Now = r.Now.Add(time.Hour) }},
			{"another major version", "version", func(r *transport.JoinRequest) { r.Version = "v9.0.0" }},
			{"another PostgreSQL", "PostgreSQL", func(r *transport.JoinRequest) { r.PGVersion = 11 }},
		} {
			t.Run(bad.what, func(t *testing.T) {
				token, err := pki.ParseToken(good)
				require.NoError(t, err)
				_, csr, err := pki.NewKeyAndCSR()
				require.NoError(t, err)
				req := transport.JoinRequest{
					NodeID: "6b1e42a0-6f57-4d1c-9d6c-5b8f5f3f1a01", Name: "newcomer", CSR: csr,
					Version: cluster.Version(t), Commands: fsm.Protocol, Now: time.Now(),
					Addresses: transport.Addresses{Peer: "127.0.0.1:1", PG: "127.0.0.1:2", API: "127.0.0.1:3"},
				}
				bad.change(&req)
				_, err = transport.Join(t.Context(), transport.TCP{}, n1.Peer(), token, req)
				require.ErrorContains(t, err, bad.want)
			})
		}
	})

	c.Run("bootstrap twice", func(t *testing.T) {
		wantOneLineError(t, n1.BootstrapOnly(), 1, "already", "nothing was changed")
	})

	if got := len(c.State().Nodes); got != members {
		t.Errorf("the number of members changed from %d to %d", members, got)
	}

	// This subtest runs last because its first join succeeds. A client that has seen the token must not be able to
	// replace the member with it.
	c.Run("a token used up", func(t *testing.T) {
		once := n1.NewToken("--uses", "1")
		if r := host.JoinOnly(once, n1.Peer()); r.Code != 0 {
			t.Fatal(r.Err)
		}
		wantOneLineError(t, host.JoinOnly(once, n1.Peer()), 1, "used up")
		late := c.NewNode("late", 0)
		wantOneLineError(t, late.JoinOnly(once, n1.Peer()), 1, "used up")
		wantNoNodeFiles(t, late)
		host.Group = 1
		wantOneLineError(t, host.JoinOnly(good, n1.Peer()), 1, "group 0", "nothing was changed")
		host.Group = 0
		host.Start()
		c.WaitState("the new node is streaming", func(st status) error { return checkStreaming(st, host) })
	})
}
