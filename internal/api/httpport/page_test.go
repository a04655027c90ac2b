package httpport

import (
	"crypto/tls"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func TestPageIsServedOverHTTPSFromTheStart(t *testing.T) {
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	cert, err := ca.SignCSR(csr, "n", "db1", time.Now())
	require.NoError(t, err)
	identity, err := transport.NewNodeTLS(cert, key, ca.CertPEM(), 1)
	require.NoError(t, err)
	dir := t.TempDir()
	files := pgformat.KeyPair{Cert: filepath.Join(dir, "a.crt"), Key: filepath.Join(dir, "a.key")}
	require.NoError(t, os.WriteFile(files.Cert, cert, 0o600))
	require.NoError(t, os.WriteFile(files.Key, key, 0o600))
	e := &env.Env{Config: config.Default(), Dir: statedir.Dir(dir), TLS: identity, Log: slog.New(slog.DiscardHandler)}

	p, err := New(e, nil, nil, files, nil)
	require.NoError(t, err)
	e.Config.API.Listen = "127.0.0.1:0"
	require.NoError(t, p.Bind())
	var served sync.WaitGroup
	defer served.Wait()
	defer func() { require.NoError(t, p.Close()) }()
	listener := p.listener
	served.Go(func() { _ = p.api.Serve(listener) })

	dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}
	conn, err := dialer.DialContext(t.Context(), "tcp", listener.Addr().String())
	require.NoError(t, err, "an open page needs HTTPS after a restart, without a new login link")
	require.NoError(t, conn.Close())
}
