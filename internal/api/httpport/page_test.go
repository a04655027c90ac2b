package httpport

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/api/ui"
	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func TestHTTPSBeginsWithFirstLinkAndSurvivesRestart(t *testing.T) {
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
	handshake := p.loginOnlyTLSConfig().GetConfigForClient
	_, err = handshake(nil)
	require.Error(t, err, "before the first link")

	_, err = p.issueLoginLink(t.Context(), transport.Peer{}, ui.PageRequest{By: "root@h1"})
	require.NoError(t, err)
	_, err = handshake(nil)
	require.NoError(t, err, "after the first link")

	p, err = New(e, nil, nil, files, nil)
	require.NoError(t, err)
	_, err = p.loginOnlyTLSConfig().GetConfigForClient(nil)
	require.NoError(t, err, "after a restart")
}
