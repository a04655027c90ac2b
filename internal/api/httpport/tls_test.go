package httpport

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/util/tlspolicy"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/pki"
)

// TestCertificateAloneIsADefect checks that commands refuse a configuration with which no client could write.
func TestCertificateAloneIsADefect(t *testing.T) {
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	a := config.API{ClientCAFile: filepath.Join(t.TempDir(), "ca.crt")}
	require.NoError(t, os.WriteFile(a.ClientCAFile, ca.CertPEM(), 0o600))
	require.Empty(t, CheckFiles(a, ""))
	a.Writes = "on"
	require.ErrorContains(t, errors.Join(CheckFiles(a, "")...), "a client certificate is not sufficient")
}

// TestTLSFilesAreReloaded replaces the certificate files of the HTTPS port. It checks that the port presents the newest
// valid certificate, and logs each invalid file once.
func TestTLSFilesAreReloaded(t *testing.T) {
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	issue := func(at time.Time) (cert, key []byte) {
		t.Helper()
		cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: "n", Hosts: []string{"10.0.0.1"}}, at)
		require.NoError(t, err)
		return cert, key
	}
	first, firstKey := issue(time.Now())
	second, secondKey := issue(time.Now())
	expired, expiredKey := issue(time.Now().Add(-400 * 24 * time.Hour))
	dir := t.TempDir()
	cfg := config.API{
		CertFile: filepath.Join(dir, "a.crt"), KeyFile: filepath.Join(dir, "a.key"),
		ClientCAFile: filepath.Join(dir, "clients.crt"),
	}
	var log bytes.Buffer
	var served *tls.Config
	at := time.Now().Add(-time.Hour)
	start := func() { served = newTLSConfig(cfg, pgformat.KeyPair{}, slog.New(slog.NewTextHandler(&log, nil))) }
	for _, r := range []struct {
		name           string
		restart        bool
		cert, key, cas []byte
		wantCert       []byte // nil if the handshake must fail
		wantLog        string
	}{
		{"valid", true, first, firstKey, ca.CertPEM(), first, ""},
		{"replaced", false, second, secondKey, ca.CertPEM(), second, ""},
		{"mismatched key", false, second, firstKey, ca.CertPEM(), second, "does not match"},
		{"expired", false, expired, expiredKey, ca.CertPEM(), second, "certificate expired at"},
		{"no CA for clients", false, first, firstKey, nil, second, "contains no certificate"},
		{"corrected", false, first, firstKey, ca.CertPEM(), first, ""},
		{"expired at startup", true, expired, expiredKey, ca.CertPEM(), expired, "certificate expired at"},
		{"corrected after the expiry", false, first, firstKey, ca.CertPEM(), first, ""},
		{"mismatched key at startup", true, first, secondKey, ca.CertPEM(), nil, "does not match"},
		{"corrected after the mismatch", false, first, firstKey, ca.CertPEM(), first, ""},
	} {
		t.Run(r.name, func(t *testing.T) {
			at = at.Add(time.Second)
			files := map[string][]byte{cfg.CertFile: r.cert, cfg.KeyFile: r.key, cfg.ClientCAFile: r.cas}
			for path, data := range files {
				require.NoError(t, os.WriteFile(path, data, 0o600))
				require.NoError(t, os.Chtimes(path, at, at))
			}
			if r.restart {
				start()
			}
			log.Reset()
			for range 3 {
				got, err := served.GetConfigForClient(nil)
				if (err == nil) != (r.wantCert != nil) {
					t.Fatal(err)
				}
				if err == nil {
					require.Equal(t, tlspolicy.Restrict(&tls.Config{}).CipherSuites, got.CipherSuites)
				}
				if block, _ := pem.Decode(r.wantCert); err == nil &&
					!bytes.Equal(got.Certificates[0].Certificate[0], block.Bytes) {
					t.Error("the server presents the wrong certificate")
				}
			}
			if n := strings.Count(log.String(), "level=WARN"); (n == 1) != (r.wantLog != "") ||
				!strings.Contains(log.String(), r.wantLog) {
				t.Errorf("want %q once:\n%s", r.wantLog, &log)
			}
		})
	}
}
