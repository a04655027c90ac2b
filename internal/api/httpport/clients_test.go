package httpport

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/local/statedir"
	"matriarch/transport/pki"
)

func TestOlderRevocationListIsRefusedAfterARestart(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "tls"), 0o700))
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "operator"}, NotAfter: now.Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	ca, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	caFile, listFile := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "ca.crl")
	require.NoError(t, os.WriteFile(caFile, pki.EncodeCertificate(ca), 0o600))
	isAcceptedAtStart := func(age time.Duration) bool {
		list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: now.Add(-age), NextUpdate: ca.NotAfter}
		der, err := x509.CreateRevocationList(rand.Reader, list, ca, key)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(listFile, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}), 0o600))
		log := slog.New(slog.DiscardHandler)
		started := &revocationFile{caFile: caFile, listFile: listFile, dir: statedir.Dir(dir), log: log}
		return started.refresh(now) != nil
	}
	require.True(t, isAcceptedAtStart(time.Hour))
	require.True(t, isAcceptedAtStart(time.Hour))
	require.False(t, isAcceptedAtStart(2*time.Hour))
	require.True(t, isAcceptedAtStart(time.Minute))
	require.False(t, isAcceptedAtStart(time.Hour))
}
