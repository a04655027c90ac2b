package transport

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/transport/pki"
	"matriarch/transport/transporttest"
)

func userKey(t *testing.T) UserKey {
	t.Helper()
	k, _, err := NewUserKey()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// only admits one user's key, and every node.
func only(k UserKey) func(Kind, Peer) error {
	return func(kind Kind, p Peer) error {
		if kind == KindUser && p.Key != k.Hash() {
			return errors.New("no user has this key")
		}
		return nil
	}
}

// TestUserReachesNothingElse: a user's key opens the calls of users, and neither Raft, gossip, the calls of nodes nor a join.
func TestUserReachesNothingElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		good := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Allow: only(anna), Tokens: knowing(good)})
		for _, k := range Kinds() {
			go echo(m.Listener(k))
		}
		enter := func(k UserKey, protos ...string) error {
			c, err := dialTLS(t.Context(), n.Host("laptop"), addrS, &tls.Config{
				InsecureSkipVerify: true, NextProtos: protos,
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &k.cert, nil },
			}, 0)
			if err != nil {
				return err
			}
			defer c.Close()
			return pingErr(c)
		}
		if err := enter(anna, alpnUser(clusterA)); err != nil {
			t.Errorf("her own protocol: %v", err)
		}
		for name, protos := range map[string][]string{
			"raft": {alpn(KindRaft, clusterA, 1)}, "gossip": {alpn(KindGossip, clusterA, 1)}, "calls of nodes": {alpn(KindRPC, clusterA, 1)}, "join": {alpnJoin},
			"both": {alpn(KindRPC, clusterA, 1), alpnUser(clusterA)}, "another cluster": {alpnUser(clusterB)},
		} {
			if err := enter(anna, protos...); err == nil {
				t.Errorf("%s let a user in", name)
			}
		}
		if err := enter(userKey(t), alpnUser(clusterA)); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "no user has this key") {
			t.Errorf("an unknown key: %v", err)
		}
	})
}

// TestUserLearnsTheCA: who connects while two CAs are trusted knows both, and goes on with the new one. Who did not is told what to do.
func TestUserLearnsTheCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, anna := transporttest.NewFakeNet(), userKey(t)
		was, next := newCA(t, clusterA), newCA(t, clusterA)
		cert, key, _, _ := certOf(t, was, nodeS, time.Now(), 1)
		newCert, newKey, _, _ := certOf(t, next, nodeS, time.Now(), 1)
		id, err := NewNodeTLS(cert, key, was.CertPEM(), 1)
		if err != nil {
			t.Fatal(err)
		}
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: id, Allow: only(anna)})
		go echo(m.Listener(KindUser))
		known := was.CertPEM()
		dial := func(cas []byte) error {
			d := &UserDialer{Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: cas, OnNewCAs: func(b []byte) { known = b }}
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
			if err := id.Swap(step.cert, step.key, step.cas); err != nil {
				t.Fatal(err)
			}
			if err := dial(known); err != nil || string(known) != string(step.cas) {
				t.Fatalf("%v; knows %s", err, known)
			}
		}
		if err := dial(was.CertPEM()); !errors.Is(err, ErrOtherCA) || !strings.Contains(err.Error(), "user add") {
			t.Errorf("away during the replacement: %v", err)
		}
	})
}

// TestLoginAndRelay: a token makes a key a user's, and its calls arrive as they are, with the node that they are for.
func TestLoginAndRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		token := pki.NewToken(clusterA, ca.Fingerprint(), time.Now().Add(time.Hour), "")
		id := identity(t, ca, nodeS, 1)
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: id, Allow: only(anna), Tokens: knowing(token)})
		js := NewJoinServer(nil, nil)
		js.HandleLogins(func(_ context.Context, r LoginRequest) (LoginResponse, error) {
			if r.Key != anna.Hash() || r.Secret != token.Secret {
				return LoginResponse{}, errors.New("not as it was sent")
			}
			return LoginResponse{User: "anna", CAs: id.CAs()}, nil
		})
		defer js.Close()
		go func() { _ = js.Serve(m.Listener(KindJoin)) }()
		type seen struct{ Key, Node, Call, Req string }
		relay := NewRelayServer(nil, func(_ context.Context, from Peer, node, call string, req json.RawMessage) (json.RawMessage, error) {
			if call == "fail" {
				return nil, &Error{Code: CodeRefused, Message: "no"}
			}
			return json.Marshal(seen{from.Key, node, call, string(req)})
		})
		defer relay.Close()
		go func() { _ = relay.Serve(m.Listener(KindUser)) }()

		res, err := Login(t.Context(), n.Host("laptop"), addrS, token, anna)
		if err != nil || res.User != "anna" {
			t.Fatal(res, err)
		}
		cl := NewUserClient(&UserDialer{Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: res.CAs})
		defer cl.Close()
		var got seen
		if err := cl.Call(t.Context(), addrS, "node-7", "status", 7, &got); err != nil {
			t.Fatal(err)
		}
		if d := cmp.Diff(seen{anna.Hash(), "node-7", "status", "7"}, got); d != "" {
			t.Error(d)
		}
		if err := cl.Call(t.Context(), addrS, "", "fail", 7, nil); codeOf(err) != CodeRefused {
			t.Error(err)
		}
		late := token
		late.Expires = 1
		if _, err := Login(t.Context(), n.Host("laptop"), addrS, late, anna); !errors.Is(err, pki.ErrTokenExpired) || !strings.Contains(err.Error(), "user add") {
			t.Error(err)
		}
	})
}

// TestRemovedUserIsCutOff: what a user has under way ends with the access.
func TestRemovedUserIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca, anna := transporttest.NewFakeNet(), newCA(t, clusterA), userKey(t)
		var removed atomic.Bool
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Allow: func(Kind, Peer) error {
			if removed.Load() {
				return errors.New("removed")
			}
			return nil
		}})
		relay := NewRelayServer(nil, func(ctx context.Context, _ Peer, _, _ string, _ json.RawMessage) (json.RawMessage, error) {
			removed.Store(true)
			m.Recheck()
			<-ctx.Done()
			return nil, ctx.Err()
		})
		defer relay.Close()
		go func() { _ = relay.Serve(m.Listener(KindUser)) }()
		cl := NewUserClient(&UserDialer{Network: n.Host("laptop"), ClusterID: clusterA, Key: anna, CAs: ca.CertPEM()})
		defer cl.Close()
		began := time.Now()
		if err := cl.Call(t.Context(), addrS, "", "rebalance", 7, nil); err == nil || time.Since(began) > time.Second {
			t.Errorf("%v after %s", err, time.Since(began))
		}
	})
}
