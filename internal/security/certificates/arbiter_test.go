package certificates

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"matriarch/transport/pki"
)

// TestRenewalWithoutCAKey checks that a node without the CA's key has its certificate signed by another node. The node
// must then trust the same CAs as the signer, and must never obtain the CA's key.
func TestRenewalWithoutCAKey(t *testing.T) {
	b := newFixture(t, time.Hour, OperatorFiles{})
	dir := b.cfg.Dir
	if err := os.Remove(dir.CAKeyFile()); err != nil {
		t.Fatal(err)
	}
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
	if err := k.Ensure(t.Context()); err != nil || requests != 0 {
		t.Fatalf("a new certificate was renewed: %d signing requests, %v", requests, err)
	}
	next, err := pki.NewCA(cluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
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
		if err := k.Renew(t.Context()); err != nil {
			t.Fatalf("%s: %v", step.what, err)
		}
		m, err := dir.Material()
		r, err2 := k.Show()
		if err := errors.Join(err, err2); err != nil || !bytes.Equal(m.CA, step.trusted) ||
			r.Signing != step.signs.Fingerprint() || !r.UsesSigningCA() || pki.CheckKeyPair(m.Cert, m.Key) != nil {
			t.Errorf("%s: %+v %v", step.what, r, err)
		}
	}
	if _, err := os.Stat(dir.CAKeyFile()); !os.IsNotExist(err) {
		t.Errorf("the node must not have the CA's key: %v", err)
	}
	issueErr = errors.New("no node answers")
	if err := k.renewThroughPeer(t.Context(), time.Now().Add(300*24*time.Hour), false); err == nil ||
		strings.Contains(err.Error(), "'matriarch join' again") {
		t.Errorf("wrong error for a certificate that is due for renewal: %v", err)
	}
	if err := k.renewThroughPeer(t.Context(), time.Now().Add(400*24*time.Hour), false); err == nil ||
		!strings.Contains(err.Error(), "'matriarch join' again") {
		t.Errorf("wrong error for an expired certificate: %v", err)
	}
	m, err := dir.Material()
	if err != nil || pki.CheckKeyPair(m.Cert, m.Key) != nil {
		t.Errorf("a failed renewal has damaged the installed certificate or key: %v", err)
	}
}
