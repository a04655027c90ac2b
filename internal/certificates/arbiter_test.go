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

// TestIssuedByAnother: a node without the CA's key has others renew its certificate, takes over what they trust, and never gets a key that is not its own.
func TestIssuedByAnother(t *testing.T) {
	b := newBench(t, time.Hour, OperatorFiles{})
	dir := b.cfg.Dir
	if err := os.Remove(dir.CAKeyFile()); err != nil {
		t.Fatal(err)
	}
	signing, trusted := b.ca, b.ca.CertPEM()
	var away error
	asked := 0
	k := New(Config{
		Dir: dir, Self: b.cfg.Self, TLS: b.cfg.TLS, Lifetime: time.Hour, Log: slog.New(slog.DiscardHandler),
		Issue: func(_ context.Context, csr []byte) (cert, cas []byte, err error) {
			asked++
			if away != nil {
				return nil, nil, away
			}
			cert, err = signing.SignCSR(csr, self, "n1", time.Now())
			return cert, trusted, err
		},
	})
	if err := k.Ensure(t.Context()); err != nil || asked != 0 {
		t.Fatalf("a fresh certificate: asked %d times, %v", asked, err)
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
		{"trusts the next CA too", b.ca, bytes.Join([][]byte{b.ca.CertPEM(), next.CertPEM()}, nil)},
		{"is signed by it", next, bytes.Join([][]byte{next.CertPEM(), b.ca.CertPEM()}, nil)},
		{"trusts it only", next, next.CertPEM()},
	} {
		signing, trusted = step.signs, step.trusted
		if err := k.Renew(t.Context()); err != nil {
			t.Fatalf("%s: %v", step.what, err)
		}
		m, err := dir.Material()
		r, err2 := k.Show()
		if err := errors.Join(err, err2); err != nil || !bytes.Equal(m.CA, step.trusted) || r.Signing != step.signs.Fingerprint() || !r.UsesSigningCA() || pki.CheckKeyPair(m.Cert, m.Key) != nil {
			t.Errorf("%s: %+v %v", step.what, r, err)
		}
	}
	if _, err := os.Stat(dir.CAKeyFile()); !os.IsNotExist(err) {
		t.Errorf("it has the CA's key: %v", err)
	}
	away = errors.New("no node answers")
	if err := k.renewThroughPeer(t.Context(), time.Now().Add(300*24*time.Hour), false); err == nil || strings.Contains(err.Error(), "'matriarch join' again") {
		t.Errorf("due: %v", err)
	}
	if err := k.renewThroughPeer(t.Context(), time.Now().Add(400*24*time.Hour), false); err == nil || !strings.Contains(err.Error(), "'matriarch join' again") {
		t.Errorf("expired: %v", err)
	}
	m, err := dir.Material()
	if err != nil || pki.CheckKeyPair(m.Cert, m.Key) != nil {
		t.Errorf("what was in use is gone: %v", err)
	}
}
