package rest

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/viewtest"
)

func TestAuditTrailOfWrites(t *testing.T) {
	var log strings.Builder
	s := New(Config{
		Source: statusSource{st: viewtest.Status(viewtest.Coord1)},
		Access: Access{Names: testHostNames, Credentials: testCredentials, Writes: true},
		Log:    slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError})),
	})
	for _, token := range []string{"wrong", "wrong", "wrong", goodToken, goodToken} {
		r := httptest.NewRequestWithContext(t.Context(), "POST", "https://x/switchover", strings.NewReader("[]"))
		r.Header.Set("Authorization", "Bearer "+token)
		s.Handler().ServeHTTP(httptest.NewRecorder(), r)
	}
	for text, want := range map[string]int{
		`user="http token" address=192.0.2.1:1234 action="POST /switchover" detail="" result=failed`: 2,

		`/switchover" detail="" result=denied`: 1, "action=http_login": 1, "wrong": 0, goodToken: 0,
	} {
		if strings.Count(log.String(), text) != want {
			t.Errorf("want %s %d times in:\n%s", text, want, &log)
		}
	}
}

func TestAuditTrailNamesChanges(t *testing.T) {
	var log strings.Builder
	s := New(Config{
		Source: &fakeNode{st: viewtest.Status(viewtest.Coord1)},
		Access: Access{Names: testHostNames, Credentials: testCredentials, Writes: true},
		Log:    slog.New(slog.NewTextHandler(&log, nil)),
	})
	const body = `{"ttl":30,"postgresql":{"pg_hba":["hostssl all bob all ldap ldapbindpasswd=s3cr3t"]}}`
	sendRequest(t, s, "10.0.0.1", "PATCH", "/config", body, "Authorization", basicAdmin)
	for _, change := range []string{"setting set in the cluster: ttl=30s", "pg_hba.conf added ldap in group/0: .*"} {
		require.Regexp(t, `user="http admin" .* action="PATCH /config" detail="`+change+`" result=ok`, log.String())
	}
	require.NotContains(t, log.String(), "s3cr3t")
}

func TestAuditTrailNamesReadersAndRevokedCertificates(t *testing.T) {
	var log strings.Builder
	checkChain := func(chain []*x509.Certificate) error {
		if chain[0].Subject.CommonName == "bob" {
			return errors.New("revoked")
		}
		return nil
	}
	s := New(Config{
		Source: &fakeNode{st: viewtest.Status(viewtest.Coord1)},
		Access: Access{Names: testHostNames, Credentials: testCredentials, CheckChain: checkChain},
		Log:    slog.New(slog.NewTextHandler(&log, nil)),
	})
	for _, name := range []string{"alice", "bob", "alice", "bob"} {
		r := httptest.NewRequestWithContext(t.Context(), "GET", "https://x/config", nil)
		r.Header.Set("Authorization", basicAdmin)
		r.TLS.VerifiedChains = [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: name}}}}
		s.Handler().ServeHTTP(httptest.NewRecorder(), r)
	}
	require.Regexp(t, `^.*user="http alice" .* action="GET /config" detail="" result=ok
.*user="http bob" .* action=http_login detail=revoked result=denied
$`, log.String())
}
