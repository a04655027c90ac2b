package rest

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

func stopClock(s *Server) { s.now = func() time.Time { return viewtest.Now } }

func TestParallelCredentialsAreLimited(t *testing.T) {
	const clients = 5 * failedLoginsPerMinute
	var reading, wg sync.WaitGroup
	reading.Add(clients)
	s, _ := newServerWithCredentials(Access{Writes: true}, func() (Credentials, error) {
		reading.Done()
		reading.Wait() // All requests are in progress before the first failure is counted.
		return testCredentials()
	})
	stopClock(s)
	var compared atomic.Int32
	for range clients {
		wg.Go(func() {
			got := sendRequest(t, s, "192.0.2.1", "POST", "/reload", "", "Authorization", basicWrong)
			if got.Code != http.StatusTooManyRequests {
				compared.Add(1)
			}
		})
	}
	wg.Wait()
	if compared.Load() != failedLoginsPerMinute {
		t.Errorf("%d wrong passwords were compared, want %d", compared.Load(), failedLoginsPerMinute)
	}
}

func TestParallelLoginsAreLimited(t *testing.T) {
	const clients = 5 * failedLoginsPerMinute
	for correct, want := range map[bool]int32{false: failedLoginsPerMinute, true: clients} {
		s, _ := newTestServer(Access{})
		stopClock(s)
		var wg sync.WaitGroup
		var compared atomic.Int32
		for range clients {
			wg.Go(func() {
				s.AttemptLogin(httptest.NewRequestWithContext(t.Context(), "POST", "/ui/login", nil), func() bool {
					compared.Add(1)
					time.Sleep(2 * time.Millisecond) // A comparison reads the password file.
					return correct
				})
			})
		}
		wg.Wait()
		if compared.Load() != want {
			t.Errorf("correct=%v: %d passwords were compared, want %d", correct, compared.Load(), want)
		}
	}
}

func TestFullLimiterForgetsNoAddress(t *testing.T) {
	l, now, guesser := newLimiter(1.0/60, 1), viewtest.Now, netip.MustParseAddr("192.0.2.1")
	l.takeToken(guesser, now)
	granted := 0
	for i := range 3 * maxAddresses {
		if l.takeToken(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), now) {
			granted++
		}
	}
	if l.takeToken(guesser, now) {
		t.Error("other addresses have refilled an empty bucket")
	}
	if granted > maxAddresses || len(l.buckets) > maxAddresses {
		t.Errorf("%d tokens were granted from %d buckets, want at most %d", granted, len(l.buckets), maxAddresses)
	}
	for _, addr := range []string{"192.0.2.2", "192.0.2.3"} {
		if !l.takeToken(netip.MustParseAddr(addr), now.Add(2*time.Minute)) {
			t.Errorf("%s gets no bucket after the others have refilled", addr)
		}
	}
}

func TestHTTPSHandshakeBytesAreBounded(t *testing.T) {
	certPEM, keyPEM, err := newCA(t).IssuePostgres(pki.PostgresCert{NodeID: "n", Role: "x"}, time.Now())
	require.NoError(t, err)
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	require.NoError(t, err)
	s := New(Config{
		Source: &fakeNode{st: viewtest.Status(viewtest.Coord1)}, Log: slog.New(slog.DiscardHandler),
		TLS: &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequestClientCert},
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Close() })

	for chainBytes, want := range map[int]int{12 << 10: 20, 100 << 10: 0} {
		chain := tls.Certificate{PrivateKey: cert.PrivateKey}
		for range chainBytes / len(cert.Certificate[0]) {
			chain.Certificate = append(chain.Certificate, cert.Certificate[0])
		}
		var dials atomic.Int32
		client := &http.Transport{TLSClientConfig: &tls.Config{
			InsecureSkipVerify: true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				dials.Add(1)
				return &chain, nil
			},
		}}
		defer client.CloseIdleConnections()
		answered := 0
		for range 20 { // Together, the requests exceed what one request may send.
			r, _ := http.NewRequestWithContext(t.Context(), "HEAD", "https://"+l.Addr().String()+"/primary", nil)
			r.Header.Set("Padding", strings.Repeat("x", 11000))
			if res, err := client.RoundTrip(r); err == nil {
				res.Body.Close()
				answered++
			}
		}
		if answered != want || want > 0 && dials.Load() != 1 {
			t.Errorf("%d bytes: %d answers on %d connections, want %d", chainBytes, answered, dials.Load(), want)
		}
	}
}

func TestConcurrentRendersAreLimitedPerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := &slowSource{st: viewtest.Status(viewtest.Coord1), finish: make(chan struct{})}
		defer close(source.finish)
		s := New(Config{Source: source, Log: slog.New(slog.DiscardHandler), Access: Access{Names: testHostNames}})
		for i := range 50 {
			go sendRequest(t, s, fmt.Sprintf("[2001:db8::%d]", i), "GET", "/cluster", "")
		}
		go sendRequest(t, s, "[2001:db8::1]", "GET", "/primary", "")
		go sendRequest(t, s, "192.0.2.1", "GET", "/cluster", "")
		synctest.Wait()
		if source.calls.Load() != 2+1+1 {
			t.Errorf("%d requests run, want 2 of the flood, a health check and another client", source.calls.Load())
		}
	})
}

type slowSource struct {
	fakeNode

	calls  atomic.Int32
	finish chan struct{}
}

func (s *slowSource) Status(context.Context) view.Status {
	s.calls.Add(1)
	<-s.finish
	return s.st
}
