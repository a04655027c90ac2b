package api

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/transport/pki"
)

func certificate(t *testing.T) tls.Certificate {
	t.Helper()
	cert, key, err := newCA(t).IssuePostgres(pki.PostgresCert{NodeID: "n", Hosts: []string{"127.0.0.1"}}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	return pair
}

// TestBothOnOnePort: load balancers ask in clear, and who shows a credential by HTTPS. One that comes in clear opens nothing.
func TestBothOnOnePort(t *testing.T) {
	for _, tc := range []struct {
		name    string
		only    bool // api.tls: on
		secure  bool
		request string
		want    string
		says    string
		given   int // commands
	}{
		{"a health check", false, false, "GET /primary HTTP/1.1\r\nHost: x\r\n", "200", "", 0},
		{"a health check by HTTPS", false, true, "GET /primary HTTP/1.1\r\nHost: x\r\n", "200", "", 0},
		{"HAProxy's, without a name", false, false, "OPTIONS /primary HTTP/1.1\r\n", "200", "", 0},
		{"the same by HTTPS", true, true, "OPTIONS /primary HTTP/1.1\r\n", "200", "", 0},
		{"a health check where all is HTTPS", true, false, "GET /primary HTTP/1.1\r\nHost: x\r\n", "400", "only HTTPS", 0},
		{"a write", false, true, "DELETE /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "200", "deleted", 1},
		{"a write in clear", false, false, "DELETE /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "403", "only over HTTPS", 0},
		{"a read in clear", false, false, "GET /config HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\n", "403", "only over HTTPS", 0},
		{"no credential", false, true, "DELETE /switchover HTTP/1.1\r\nHost: x\r\n", "401", "", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, w := strangers(Access{Writes: true, TLSOnly: tc.only})
			planned(fsm.Switchover)(w)
			s.cfg.TLS = &tls.Config{Certificates: []tls.Certificate{certificate(t)}, MinVersion: tls.VersionTLS12}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			go func() { _ = s.Serve(l) }()
			defer func() { _ = s.Close() }()
			c, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			if tc.secure {
				c = tls.Client(c, &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // a test of the server
			}
			defer func() { _ = c.Close() }()
			if _, err := io.WriteString(c, tc.request+"Connection: close\r\n\r\n"); err != nil {
				t.Fatal(err)
			}
			answer, err := io.ReadAll(c)
			if _, rest, _ := strings.Cut(string(answer), " "); err != nil || !strings.HasPrefix(rest, tc.want) || !strings.Contains(rest, tc.says) || len(w.commands) != tc.given {
				t.Errorf("%v, %d commands\n%s", err, len(w.commands), answer)
			}
		})
	}
}

// TestAnswersTakeTheirTime: what lasts longer than a request may take to arrive is answered all the same.
func TestAnswersTakeTheirTime(t *testing.T) {
	pair := certificate(t)
	synctest.Test(t, func(t *testing.T) {
		s, w := strangers(Access{Writes: true})
		w.hangs = true
		s.cfg.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
		p := &pipes{accept: make(chan net.Conn), closed: make(chan struct{})}
		go func() { _ = s.Serve(p) }()
		defer func() { _ = s.Close() }()
		client, server := net.Pipe()
		p.accept <- server
		c := tls.Client(client, &tls.Config{InsecureSkipVerify: true}) //nolint:gosec // a test of the server
		defer func() { _ = client.Close() }()
		const body = `{"leader":"coord-1"}`
		_, err := io.WriteString(c, "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\nAuthorization: "+basicAdmin+"\r\n\r\n"+body)
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		res, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = res.Body.Close() }()
		if took := time.Since(began); res.StatusCode != http.StatusServiceUnavailable || took < switchoverTimeout {
			t.Errorf("%s after %s", res.Status, took)
		}
	})
}

// TestHangingUpStopsNothing: all of a document is carried out, whether its client waits or not.
func TestHangingUpStopsNothing(t *testing.T) {
	s, w := strangers(Access{Writes: true})
	gone, hangUp := context.WithCancel(t.Context())
	hangUp()
	r := httptest.NewRequestWithContext(gone, "PATCH", "/config", strings.NewReader(`{"pause":true,"ttl":30}`))
	r.TLS = &tls.ConnectionState{}
	r.Header.Set("Authorization", basicAdmin)
	s.Handler().ServeHTTP(httptest.NewRecorder(), r)
	if len(w.commands) != 3 { // The group's settings, the history entry, and the cluster's settings.
		t.Errorf("carried out: %v", w.commands)
	}
}

// pipes is a port whose connections are net.Pipes, so that it works in a bubble.
type pipes struct {
	accept chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.accept:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// A client that stops is dropped after the default timeouts, and no sooner.
func TestIdleClientsAreDropped(t *testing.T) {
	drain := func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }
	for _, tc := range []struct {
		name, text string
		then       func(net.Conn) // returns when the connection ends
		want       time.Duration
	}{
		{"nothing is said", "", drain, 5 * time.Second},
		{"half a header", "GET /cluster HTTP/1.1\r\nHost:", drain, 5 * time.Second},
		{"half a body", "POST /switchover HTTP/1.1\r\nHost: x\r\nAuthorization: " + basicAdmin + "\r\nContent-Length: 100\r\n\r\n{", drain, 10 * time.Second},
		{"the answer is not read", "GET /cluster HTTP/1.1\r\nHost: x\r\n\r\n", func(c net.Conn) {
			_, _ = c.Write([]byte("GET")) // waits, as nobody reads the next request yet
		}, 10 * time.Second},
		{"no next request", "GET /liveness HTTP/1.1\r\nHost: x\r\n\r\n", drain, time.Minute},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, w := strangers(Access{Writes: true})
				p := &pipes{accept: make(chan net.Conn), closed: make(chan struct{})}
				go func() { _ = s.Serve(p) }()
				defer func() { _ = s.Close() }()
				client, server := net.Pipe()
				defer func() { _ = client.Close() }()
				time.AfterFunc(5*time.Minute, func() { _ = client.Close() })
				p.accept <- server
				began := time.Now()
				if _, err := client.Write([]byte(tc.text)); err != nil {
					t.Fatal(err)
				}
				tc.then(client)
				// net/http closes up to half a second after its last word.
				if took := time.Since(began); took < tc.want || took > tc.want+time.Second {
					t.Errorf("the connection ended after %s, want %s", took, tc.want)
				}
				if len(w.commands) > 0 {
					t.Errorf("carried out: %v", w.commands)
				}
			})
		})
	}
}
