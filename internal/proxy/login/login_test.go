package login

import (
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

// These values are the example of RFC 7677.
var example = exchange{
	header: headerNoBinding, first: "n=user,r=rOprNGfwEbeRWgbNEkqO",
	nonce: "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", salt: "s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
}

const exampleProof = ",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="

func TestClientKeyIsRecoveredFromRFCExample(t *testing.T) {
	salt, _ := base64.StdEncoding.DecodeString("W22ZaJ0SNY7soEsUEjb6gQ==")
	salted, _ := pbkdf2.Key(sha256.New, "pencil", salt, 4096, sha256.Size)
	clientKey, serverKey := transcript("Client Key").sign(Key(salted)), transcript("Server Key").sign(Key(salted))
	proof, err := example.acceptClientFinal("c=biws,r=" + example.nonce + exampleProof)
	require.NoError(t, err, "the ClientKey is wrong")
	require.Equal(t, Key(clientKey), example.buildTranscript().xorWithSignature(proof, sha256.Sum256(clientKey)),
		"the ClientKey is wrong")
	final := string(example.buildTranscript().buildServerFinal(Key(serverKey)))
	if final != "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=" {
		t.Errorf("got the signature %s", final)
	}
}

func TestTamperedClientMessagesAreRefused(t *testing.T) {
	for name, first := range map[string][2]string{
		"stripped -PLUS": {mechanism, headerNotOffered}, "binding without -PLUS": {mechanism, headerWithBinding},
		"-PLUS without binding": {mechanismWithBinding, headerNoBinding}, "authzid": {mechanism, "n,a=postgres,"},
	} {
		_, err := acceptClientFirst(first[0], first[1]+"n=,r=abc", []byte("proxy"))
		require.Error(t, err, name)
	}
	e, _ := acceptClientFirst(mechanismWithBinding, headerWithBinding+"n=,r=abc", []byte("proxy"))
	for _, c := range []struct {
		binding, nonce string
		isValid        bool
	}{{"proxy", e.nonce, true}, {"attacker", e.nonce, false}, {"proxy", "abc", false}} {
		_, err := e.acceptClientFinal("c=" + encode([]byte(headerWithBinding+c.binding)) + ",r=" + c.nonce +
			exampleProof)
		if (err == nil) != c.isValid {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestServerMustProveItsKey(t *testing.T) {
	credential := &Credential{serverKey: Key{1}}
	signWith := func(key Key) pgproto3.Message {
		return &pgproto3.AuthenticationSASLFinal{Data: example.buildTranscript().buildServerFinal(key)}
	}
	for answer, isValid := range map[pgproto3.Message]bool{
		signWith(Key{1}): true, signWith(Key{2}): false, &pgproto3.AuthenticationOk{}: false,
	} {
		proxy, server := net.Pipe()
		go func() {
			_, _ = wire.Read(server, maxMessageSize)
			_ = wire.Write(server, answer, &pgproto3.AuthenticationOk{})
		}()
		if err := (&Server{Conn: proxy}).finishSCRAM(example, credential); (err == nil) != isValid {
			t.Errorf("%+v: got %v", answer, err)
		}
		proxy.Close()
	}
}

func FuzzSCRAM(f *testing.F) {
	for _, seed := range []string{
		"n,,n=,r=abc", "r=" + example.nonce + "x," + example.salt, "c=biws,r=" + example.nonce + exampleProof,
		"SCRAM-SHA-256$1:c2FsdA==$" + exampleProof[3:] + ":" + exampleProof[3:],
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		ParseVerifier(text)
		if e, err := acceptClientFirst(mechanism, text, nil); err == nil &&
			(e.header+e.first != text || strings.Contains(e.nonce, ",")) {
			t.Errorf("the client's first message became %+v", e)
		}
		if e := example; e.acceptServerFirst(text) == nil && e.buildServerFirst() != text {
			t.Errorf("the server's first message became %+v", e)
		}
		if _, err := example.acceptClientFinal(text); err == nil && !strings.Contains(text, example.nonce) {
			t.Error("a final message without the nonce was accepted")
		}
	})
}
