package discovery

import (
	"crypto/ed25519"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// MinSecretLength is the minimum number of bytes in the cluster secret. Anyone who reaches the port sees the public
// key, and can test guesses of the secret against it.
const MinSecretLength = 32

const keyIterations = 100_000 // of PBKDF2, to slow down guesses of a weak secret

// ErrSecretMismatch means that the other side of a connection does not have this container's cluster secret.
var ErrSecretMismatch = errors.New("the peer has a different cluster secret")

// Key is the TLS key that every container derives from the cluster secret.
type Key struct {
	public      ed25519.PublicKey
	certificate tls.Certificate
}

// DeriveKey returns the key for a secret of at least MinSecretLength bytes.
func DeriveKey(secret string) (*Key, error) {
	if len(secret) < MinSecretLength {
		return nil, fmt.Errorf("the secret has %d characters, but needs at least %d: generate one with "+
			"'openssl rand -hex 32'", len(secret), MinSecretLength)
	}
	seed, err := pbkdf2.Key(sha256.New, secret, []byte("matriarch discovery"), keyIterations, ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	private := ed25519.NewKeyFromSeed(seed)
	public := private.Public().(ed25519.PublicKey)
	template := &x509.Certificate{} // Only the certificate's key is ever examined.
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return nil, err
	}
	return &Key{public, tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}}, nil
}

// newTLSConfig returns a configuration for a client or a server that accepts only a peer with the same key.
func (k *Key) newTLSConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, Certificates: []tls.Certificate{k.certificate},
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // VerifyConnection pins the key, and TLS proves that the peer has the private key.
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || !k.public.Equal(s.PeerCertificates[0].PublicKey) {
				return ErrSecretMismatch
			}
			return nil
		},
	}
}
