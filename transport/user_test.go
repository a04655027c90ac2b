package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

func userKey(t *testing.T) UserKey {
	t.Helper()
	k, _, err := NewUserKey()
	require.NoError(t, err)
	return k
}

// allowOnlyUser returns a function for ServerConfig.Allow that admits every node, but only the user with the key k.
func allowOnlyUser(k UserKey) func(Kind, Peer) error {
	return func(kind Kind, p Peer) error {
		if kind == KindUser && p.Key != k.Hash() {
			return errors.New("no user has this key")
		}
		return nil
	}
}

// TestUserKeyCannotUseNodeProtocols checks that a user's key gives access to the protocol for users, but not to Raft,
// gossip, the RPCs between nodes or joining.
func TestUserKeyCannotUseNodeProtocols(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		good := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), addrS, ServerConfig{
			Identity: identity(t, ca, nodeS, 1), Allow: allowOnlyUser(anna), Tokens: onlyToken(good),
		})
		for _, k := range Kinds() {
			go echo(m.Listener(k))
		}
		enter := func(k UserKey, protos ...string) error {
			c, err := dialTLS(t.Context(), n.Host("laptop"), addrS, &tls.Config{
				InsecureSkipVerify: true, NextProtos: protos,
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return &k.cert, nil
				},
			}, 0)
			if err != nil {
				return err
			}
			defer c.Close()
			return pingErr(c)
		}
		require.NoError(t, enter(anna, alpnUser(clusterA)), "the protocol for users")
		for name, protos := range map[string][]string{
			"raft":            {alpn(KindRaft, clusterA, 1)},
			"gossip":          {alpn(KindGossip, clusterA, 1)},
			"node RPCs":       {alpn(KindRPC, clusterA, 1)},
			"join":            {alpnJoin},
			"both":            {alpn(KindRPC, clusterA, 1), alpnUser(clusterA)},
			"another cluster": {alpnUser(clusterB)},
		} {
			require.Error(t, enter(anna, protos...), name)
		}
		err := enter(userKey(t), alpnUser(clusterA))
		require.ErrorIs(t, err, ErrRefused, "an unknown key")
		require.ErrorContains(t, err, "no user has this key", "an unknown key")
	})
}

// TestUserLearnsTheCA checks that a user who connects during a CA rotation learns the new CA. A user who missed the
// rotation gets an error with a hint.
func TestUserLearnsTheCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, anna := transporttest.NewFakeNet(), userKey(t)
		was, next := newCA(t, clusterA), newCA(t, clusterA)
		cert, key, _, _ := certOf(t, was, nodeS, time.Now(), 1)
		newCert, newKey, _, _ := certOf(t, next, nodeS, time.Now(), 1)
		id, err := NewNodeTLS(cert, key, was.CertPEM(), 1)
		require.NoError(t, err)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: id, Allow: allowOnlyUser(anna)})
		go echo(m.Listener(KindUser))
		known := was.CertPEM()
		dial := func(cas []byte) error {
			d := &UserDialer{
				Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: cas,
				OnNewCAs: func(b []byte) { known = b },
			}
			c, err := d.Dial(t.Context(), addrS)
			if err != nil {
				return err
			}
			defer c.Close()
			return pingErr(c)
		}
		for _, step := range []struct{ cert, key, cas []byte }{
			{cert, key, was.CertPEM()},
			{cert, key, append(was.CertPEM(), next.CertPEM()...)},
			{newCert, newKey, append(next.CertPEM(), was.CertPEM()...)},
			{newCert, newKey, next.CertPEM()},
		} {
			require.NoError(t, id.Swap(step.cert, step.key, step.cas))
			err := dial(known)
			require.NoError(t, err)
			require.Equal(t, string(step.cas), string(known))
		}
		err = dial(was.CertPEM())
		require.ErrorIs(t, err, ErrOtherCA, "a user who missed the rotation")
		require.ErrorContains(t, err, "user add")
	})
}

// TestExpiredCopyOfCAIsStillTrusted covers a user and an arbiter that have missed the extension of the CA.
func TestExpiredCopyOfCAIsStillTrusted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, anna := transporttest.NewFakeNet(), userKey(t)
		expired, err := pki.NewCA(clusterA, time.Now().Add(-pki.CALifetime-time.Hour))
		require.NoError(t, err)
		extended, err := expired.Extend()
		require.NoError(t, err)
		server := identity(t, extended, nodeS, 1)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: server, Allow: allowOnlyUser(anna)})
		go echo(m.Listener(KindUser))
		var learned []byte
		d := &UserDialer{
			Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: expired.CertPEM(),
			OnNewCAs: func(b []byte) { learned = b },
		}
		c, err := d.Dial(t.Context(), addrS)
		require.NoError(t, err)
		defer c.Close()
		require.Equal(t, extended.CertPEM(), learned)

		shown := tls.ConnectionState{PeerCertificates: []*x509.Certificate{server.cur.Load().leaf.Leaf}}
		_, err = identity(t, expired, "arbiter", 1).cur.Load().verify(shown)
		require.NoError(t, err)
	})
}

// TestLoginAndRelay checks that a token registers a user's key, and that the user's RPCs reach the relay unchanged,
// with their destination node.
func TestLoginAndRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		token := pki.NewToken(clusterA, ca.Fingerprint(), time.Now().Add(time.Hour), "")
		id := identity(t, ca, nodeS, 1)
		m := listen(t, n.Host("n1"), addrS,
			ServerConfig{Identity: id, Allow: allowOnlyUser(anna), Tokens: onlyToken(token)})
		js := NewJoinServer(nil, nil)
		js.HandleLogins(func(_ context.Context, r LoginRequest) (LoginResponse, error) {
			if r.Key != anna.Hash() || r.Secret != token.Secret {
				return LoginResponse{}, errors.New("the login request was altered")
			}
			return LoginResponse{User: "anna", CAs: id.CAs()}, nil
		})
		defer js.Close()
		go func() { _ = js.Serve(m.Listener(KindJoin)) }()
		type seen struct{ Key, Node, Call, Req string }
		describeCall := func(_ context.Context, from Peer, node, call string, req json.RawMessage) (
			json.RawMessage, error,
		) {
			if call == "fail" {
				return nil, &Error{Code: CodeRefused, Message: "no"}
			}
			return json.Marshal(seen{from.Key, node, call, string(req)})
		}
		relay := NewRelayServer(nil, describeCall)
		defer relay.Close()
		go func() { _ = relay.Serve(m.Listener(KindUser)) }()

		res, err := Login(t.Context(), n.Host("laptop"), addrS, token, anna)
		require.NoError(t, err)
		require.Equal(t, "anna", res.User, res)
		cl := NewUserClient(&UserDialer{Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: res.CAs})
		defer cl.Close()
		var got seen
		require.NoError(t, cl.Call(t.Context(), addrS, "node-7", "status", 7, &got))
		if d := cmp.Diff(seen{anna.Hash(), "node-7", "status", "7"}, got); d != "" {
			t.Error(d)
		}
		if err := cl.Call(t.Context(), addrS, "", "fail", 7, nil); codeOf(err) != CodeRefused {
			t.Error(err)
		}
		late := token
		late.Expires = 1
		_, err = Login(t.Context(), n.Host("laptop"), addrS, late, anna)
		require.ErrorIs(t, err, pki.ErrTokenExpired)
		require.ErrorContains(t, err, "user add")
	})
}

// TestRemovedUserIsDisconnected checks that a running RPC is aborted when its user is removed.
func TestRemovedUserIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		var removed atomic.Bool
		allow := func(Kind, Peer) error {
			if removed.Load() {
				return errors.New("removed")
			}
			return nil
		}
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Allow: allow})
		removeUser := func(ctx context.Context, _ Peer, _, _ string, _ json.RawMessage) (json.RawMessage, error) {
			removed.Store(true)
			m.Recheck()
			<-ctx.Done()
			return nil, ctx.Err()
		}
		relay := NewRelayServer(nil, removeUser)
		defer relay.Close()
		go func() { _ = relay.Serve(m.Listener(KindUser)) }()
		cl := NewUserClient(&UserDialer{Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: ca.CertPEM()})
		defer cl.Close()
		began := time.Now()
		err := cl.Call(t.Context(), addrS, "", "rebalance", 7, nil)
		require.Error(t, err)
		require.LessOrEqual(t, time.Since(began), time.Second)
	})
}
