package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/transport/pki"
)

// countOpen returns how many of the connections the server has not closed.
func countOpen(conns []net.Conn) (open int) {
	synctest.Wait()
	for _, c := range conns {
		_ = c.SetReadDeadline(time.Now().Add(time.Microsecond))
		if _, err := c.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			open++
		}
	}
	return open
}

// dialSilent opens connections that send nothing.
func (b *muxBed) dialSilent(t *testing.T, host string, count int) (conns []net.Conn) {
	t.Helper()
	for range count {
		c, err := b.net.Host(host).Dial(t.Context(), addrS)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		conns = append(conns, c)
		synctest.Wait()
	}
	return conns
}

func TestOversizedHandshakeIsCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newMuxBed(t, ServerConfig{Allow: func(Kind, Peer) error { return nil }})
		go echo(b.mux.Listener(KindUser))

		// The first record begins a ClientHello of 65,000 bytes.
		hello := b.dialSilent(t, "n3", 1)
		_, _ = hello[0].Write([]byte("\x16\x03\x01\x40\x00\x01\x00\xfd\xe8" + strings.Repeat("x", 16<<10-4)))
		if countOpen(hello) != 0 {
			t.Error("the server waits for the rest of a ClientHello after 16 kB")
		}

		cert := userKey(t).cert
		for range 200 {
			cert.Certificate = append(cert.Certificate, cert.Certificate[0])
		}
		c, err := dialTLS(t.Context(), b.net.Host("n3"), addrS, &tls.Config{
			InsecureSkipVerify: true, NextProtos: []string{alpnUser(clusterA)},
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
		}, 0)
		if err == nil {
			c.Close()
			t.Error("the server has read a chain of 200 certificates")
		}
	})
}

func TestHandshakesPerAddressAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newMuxBed(t, ServerConfig{})
		other := b.dialSilent(t, "n4", 1)
		if open := countOpen(b.dialSilent(t, "n3", 300)); open != 128 {
			t.Errorf("one address holds %d handshakes, want 128", open)
		}
		if countOpen(other) != 1 {
			t.Error("the handshake of another address was closed")
		}
	})
}

func TestFloodDisplacesOnlyItsOwnHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newMuxBed(t, ServerConfig{MaxHandshakes: 8})
		slowNode := b.dialSilent(t, "n4", 1)
		for i := range 3 {
			b.dialSilent(t, fmt.Sprint("flood", i), 10)
		}
		if countOpen(slowNode) != 1 {
			t.Error("the flood has displaced the only handshake of another address")
		}
	})
}

func TestOneAddressCannotBlockJoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		token := pki.NewToken(clusterA, "", time.Time{}, "")
		b := newMuxBed(t, ServerConfig{Tokens: knowing(token)})
		go echo(b.mux.Listener(KindJoin))
		cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpnJoin, tokenProof(pki.HashSecret(token.Secret))}}
		var conns []net.Conn
		for i := range maxJoins + 1 {
			c, err := dialTLS(t.Context(), b.net.Host(fmt.Sprint("host", i/maxJoins)), addrS, cfg, 0)
			if err != nil {
				t.Fatalf("connection %d: %v", i, err)
			}
			defer c.Close()
			conns = append(conns, c)
		}
		if open := countOpen(conns); open != maxJoins {
			t.Errorf("%d join connections are open, want %d", open, maxJoins)
		}
	})
}

func TestManyAddressesCannotFloodTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q logLimiter
		countLines := func() (lines int) {
			for i := range 5000 {
				if q.allow(fmt.Sprint(i)) {
					lines++
				}
			}
			return lines
		}
		for minute := range 2 {
			if lines := countLines(); lines != 1024 {
				t.Errorf("%d lines in minute %d, want 1024", lines, minute)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestNeighbourCannotDisplaceKnownNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const node, neighbour = "[2001:db8::1]:0", "[2001:db8::2]:0"
		b := newMuxBed(t, ServerConfig{})
		go echo(b.mux.Listener(KindRaft))
		b.dialer.Network = b.net.Host(node)
		b.works(t, KindRaft)
		slowHandshake := b.dialSilent(t, node, 1)
		if open := countOpen(b.dialSilent(t, neighbour, 300)); open != 128 || countOpen(slowHandshake) != 1 {
			t.Errorf("the neighbour holds %d handshakes, and the node %d", open, countOpen(slowHandshake))
		}
	})
}
