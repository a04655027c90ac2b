package certificates

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/transport/pki"
)

// TestRenewalWithoutCAKey checks that a node without the CA's key has its certificate signed by another node. The node
// must then trust the same CAs as the signer, and must never obtain the CA's key.
func TestRenewalWithoutCAKey(t *testing.T) {
	b := newFixture(t, time.Hour, OperatorFiles{})
	dir := b.cfg.Dir
	require.NoError(t, os.Remove(dir.CAKeyFile()))
	signing, trusted := b.ca, b.ca.CertPEM()
	var issueErr error
	requests := 0
	k := New(Config{
		Dir: dir, Self: b.cfg.Self, TLS: b.cfg.TLS, Lifetime: time.Hour, Log: slog.New(slog.DiscardHandler),
		Issue: func(_ context.Context, csr []byte) (cert, cas []byte, err error) {
			requests++
			if issueErr != nil {
				return nil, nil, issueErr
			}
			cert, err = signing.SignCSR(csr, self, "n1", time.Now())
			return cert, trusted, err
		},
	})
	err := k.Ensure(t.Context())
	require.NoError(t, err, "a new certificate was renewed")
	require.Zero(t, requests)
	next, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	for _, step := range []struct {
		what    string
		signs   *pki.CA
		trusted []byte
	}{
		{"both CAs are trusted", b.ca, bytes.Join([][]byte{b.ca.CertPEM(), next.CertPEM()}, nil)},
		{"the next CA signs", next, bytes.Join([][]byte{next.CertPEM(), b.ca.CertPEM()}, nil)},
		{"only the next CA is trusted", next, next.CertPEM()},
	} {
		signing, trusted = step.signs, step.trusted
		require.NoError(t, k.Renew(t.Context()), step.what)
		m, err := dir.Material()
		r, err2 := k.Show()
		err = errors.Join(err, err2)
		require.NoError(t, err, step.what)
		require.True(t, bytes.Equal(m.CA, step.trusted), step.what)
		require.Equal(t, step.signs.Fingerprint(), r.Signing, step.what)
		require.True(t, r.UsesSigningCA(), "%s: %+v", step.what, r)
		require.NoError(t, pki.CheckKeyPair(m.Cert, m.Key), step.what)
	}
	if _, err := os.Stat(dir.CAKeyFile()); !os.IsNotExist(err) {
		t.Errorf("the node must not have the CA's key: %v", err)
	}
	issueErr = errors.New("no node answers")
	err = k.renewThroughPeer(t.Context(), time.Now().Add(300*24*time.Hour), false)
	require.Error(t, err, "wrong error for a certificate that is due for renewal")
	require.NotContains(t, err.Error(), "'matriarch join' again")
	err = k.renewThroughPeer(t.Context(), time.Now().Add(400*24*time.Hour), false)
	require.ErrorContains(t, err, "'matriarch join' again", "wrong error for an expired certificate")
	m, err := dir.Material()
	require.NoError(t, err, "a failed renewal has damaged the installed certificate or key")
	require.NoError(t, pki.CheckKeyPair(m.Cert, m.Key))
}

func TestArbiterFetchesExtendedCA(t *testing.T) {
	b := newFixture(t, time.Hour, OperatorFiles{})
	extended, err := b.ca.Extend()
	require.NoError(t, err)
	now := b.ca.Expires().Add(-time.Hour)
	b.cfg.Issue = func(_ context.Context, csr []byte) (cert, cas []byte, err error) {
		signer := b.ca
		if now.After(signer.Expires()) {
			signer = extended
		}
		cert, err = signer.SignArbiterCSR(csr, self, "n1", now)
		return cert, signer.CertPEM(), err
	}
	b.cfg.TLS = nil // The fixture's identity is that of a database node.
	require.NoError(t, b.ensure(t.Context(), now, false))
	now = now.Add(2 * time.Hour)
	require.NoError(t, b.ensure(t.Context(), now, false))
	trusted, err := b.cfg.Dir.TrustedCAs()
	require.NoError(t, err)
	require.Equal(t, extended.CertPEM(), trusted)
}
