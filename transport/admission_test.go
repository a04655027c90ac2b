package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/transport/pki"
	"matriarch/transport/transporttest"
)

// TestStrangersLearnNothing: whoever has neither a token nor the cluster's id gets the same few bytes, whatever is asked.
func TestStrangersLearnNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		good, other := pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, ""), pki.NewToken(clusterA, ca.Fingerprint(), time.Time{}, "")
		m := listen(t, n.Host("n1"), addrS, ServerConfig{Identity: identity(t, ca, nodeS, 1), Tokens: knowing(good)})
		for _, k := range Kinds() {
			go echo(m.Listener(k))
		}
		// ask returns what the server sent, and the certificates that a careless client took from it.
		ask := func(protos ...string) ([]byte, int) {
			raw, err := n.Host("stranger").Dial(t.Context(), addrS)
			if err != nil {
				t.Fatal(err)
			}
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
		if len(alert) == 0 || len(alert) > 7 || shown != 0 {
			t.Fatalf("without a token: %d certificates, %x", shown, alert)
		}
		for name, protos := range map[string][]string{
			"unknown token":          {alpnJoin, tokenProof(pki.HashSecret(other.Secret))},
			"the token's id":         {alpnJoin, alpnToken + good.ID},
			"its hash, not a proof":  {alpnJoin, alpnToken + pki.HashSecret(good.Secret)},
			"the second of two":      {alpnJoin, tokenProof(""), tokenProof(pki.HashSecret(good.Secret))},
			"a proof without a join": {tokenProof(pki.HashSecret(good.Secret))},
			"raft, another cluster":  {alpn(KindRaft, clusterB, 1), alpnIncarnation},
			"rpc, no cluster":        {alpn(KindRPC, "", 1)},
			"gossip, no incarnation": {"matriarch/gossip"},
			"what refuses":           {"matriarch/refused/cluster", alpnIncarnation},
			"a browser":              {"h2", "http/1.1"},
		} {
			if got, shown := ask(protos...); !bytes.Equal(got, alert) || shown != 0 {
				t.Errorf("%s: %d certificates, %x, not %x", name, shown, got, alert)
			}
		}
		for _, protos := range [][]string{nil, {alpnNone}} { // TLS has another alert for these
			if got, shown := ask(protos...); len(got) > 7 || shown != 0 {
				t.Errorf("%q: %d certificates, %x", protos, shown, got)
			}
		}
		if _, shown := ask(alpnJoin, tokenProof(pki.HashSecret(good.Secret))); shown != 2 {
			t.Errorf("with the token: %d certificates", shown)
		}
	})
}

// recorder keeps every byte that the other side sends.
type recorder struct {
	net.Conn
	got bytes.Buffer
}

func (r *recorder) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	r.got.Write(b[:n])
	return n, err
}

// TestJoinWaitsForItsToken: a node hears of a new token a moment after the node that made it. One that no node knows is refused in words.
func TestJoinWaitsForItsToken(t *testing.T) {
	admit := func(context.Context, JoinRequest) (JoinResponse, error) {
		return JoinResponse{}, &Error{Code: CodeRefused, Message: "asked"}
	}
	inJoinBed(t, map[string]admitFunc{"n1:7400": admit}, func(t *testing.T, b *joinBed) {
		fresh := pki.NewToken(clusterA, b.ca.Fingerprint(), time.Time{}, "")
		if _, err := b.join(t, "n1:7400", fresh, JoinRequest{}); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "token create") {
			t.Errorf("an unknown token: %v", err)
		}
		time.AfterFunc(time.Second, func() { b.knows(fresh) })
		if _, err := b.join(t, "n1:7400", fresh, JoinRequest{}); codeOf(err) != CodeRefused {
			t.Errorf("a token that is known a second later: %v", err)
		}
	})
}
