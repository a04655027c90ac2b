package pki

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"time"

	"matriarch/internal/util/message"
)

const (
	// CALifetime is how long a new CA is valid, and what CA.Extend adds. Version 0.2.0 created CAs for ten years.
	CALifetime = 100 * 365 * 24 * time.Hour
	// NodeLifetime is how long a node certificate is valid unless CA.NodeLifetime says otherwise.
	NodeLifetime = 365 * 24 * time.Hour
	// Backdate is how long before its creation a certificate becomes valid, so that a host whose clock is slightly
	// behind can use it at once.
	Backdate = time.Hour

	pemCert = "CERTIFICATE"
	pemKey  = "PRIVATE KEY"
	pemCSR  = "CERTIFICATE REQUEST"
)

// CA signs the certificates of one cluster. It is immutable except for NodeLifetime, which must be set before use.
type CA struct {
	// NodeLifetime is the validity of certificates signed from now on; 0 means the constant NodeLifetime.
	NodeLifetime time.Duration

	clusterID string
	cert      *x509.Certificate
	key       *ecdsa.PrivateKey
}

// NewCA creates the CA of a new cluster.
func NewCA(clusterID string, now time.Time) (*CA, error) {
	if err := CheckID("cluster id", clusterID); err != nil {
		return nil, fmt.Errorf("could not create CA: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("could not generate CA key: %w", err)
	}
	tmpl := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Matriarch CA " + clusterID},
		URIs:                  []*url.URL{{Scheme: "matriarch", Host: clusterID, Path: "/ca"}},
		NotBefore:             now.Add(-Backdate),
		NotAfter:              now.Add(CALifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("could not create CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("could not create CA certificate: %w", err)
	}
	return &CA{clusterID: clusterID, cert: cert, key: key}, nil
}

// LoadCA parses the output of CertPEM and KeyPEM. It fails if the key does not match the certificate, or if the
// certificate is not that of a cluster's CA.
func LoadCA(certPEM, keyPEM []byte) (*CA, error) {
	certs, err := ParseCertificates(certPEM)
	if err != nil {
		return nil, fmt.Errorf("could not load CA certificate: %w", err)
	}
	cert := certs[0]
	if !cert.IsCA || len(cert.URIs) != 1 || cert.URIs[0].Scheme != "matriarch" || cert.URIs[0].Path != "/ca" {
		return nil, message.Errorf("the certificate is not the CA certificate of a Matriarch cluster:" +
			"\nHINT: check the file")
	}
	key, err := ParseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("could not load CA key: %w", err)
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, message.Errorf("the CA key does not match the CA certificate:" +
			"\nHINT: copy both files from the same node")
	}
	return &CA{clusterID: cert.URIs[0].Host, cert: cert, key: key}, nil
}

// ClusterID returns the id of the cluster for which the CA signs.
func (c *CA) ClusterID() string { return c.clusterID }

// CertPEM returns the CA's certificate.
func (c *CA) CertPEM() []byte { return encodePEM(pemCert, c.cert.Raw) }

// KeyPEM returns the CA's private key. Only database nodes may receive it, and they store it with mode 0600.
func (c *CA) KeyPEM() ([]byte, error) { return encodeKey(c.key) }

// Fingerprint returns "sha256:" followed by the certificate's hash in 64 hexadecimal digits. Join tokens contain it.
func (c *CA) Fingerprint() string { return FingerprintDER(c.cert.Raw) }

// SignCSR signs the certificate of a database node. It takes only the public key from the request. The certificate
// contains the node's ID but not its name, because the node shows the certificate to any client that knows the
// cluster's ID. The argument name is only validated and used in errors.
func (c *CA) SignCSR(csrPEM []byte, nodeID, name string, now time.Time) (certPEM []byte, err error) {
	return c.signNode(csrPEM, nodeID, name, now, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

// SignArbiterCSR signs the certificate of an arbiter, a node that only votes. The certificate is not valid for TLS
// client authentication, so PostgreSQL and the HTTP port refuse it. The peer port accepts it, and recognizes an arbiter
// by the missing key usage.
func (c *CA) SignArbiterCSR(csrPEM []byte, nodeID, name string, now time.Time) (certPEM []byte, err error) {
	return c.signNode(csrPEM, nodeID, name, now, x509.ExtKeyUsageServerAuth)
}

func (c *CA) signNode(csrPEM []byte, nodeID, name string, now time.Time, usage ...x509.ExtKeyUsage) ([]byte, error) {
	pub, err := csrKey(csrPEM)
	if err != nil {
		return nil, fmt.Errorf("could not sign certificate of node %s: %w", name, err)
	}
	if err := errors.Join(CheckID("node id", nodeID), CheckID("node name", name)); err != nil {
		return nil, fmt.Errorf("could not sign certificate: %w", err)
	}
	tmpl := c.newTemplate(nodeID, "/node/", now)
	tmpl.ExtKeyUsage = usage
	der, err := x509.CreateCertificate(rand.Reader, tmpl, c.cert, pub, c.key)
	if err != nil {
		return nil, fmt.Errorf("could not sign certificate of node %s: %w", name, err)
	}
	return encodePEM(pemCert, der), nil
}

// newTemplate returns a certificate template with the fields that a node's certificate and its PostgreSQL certificates
// share. The path of the certificate's URI is uriPath followed by the node ID. The certificate may outlive the CA's,
// because the nodes extend that.
func (c *CA) newTemplate(nodeID, uriPath string, now time.Time) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: nodeSerial(nodeID),
		Subject:      pkix.Name{CommonName: nodeID},
		URIs:         []*url.URL{{Scheme: "matriarch", Host: c.clusterID, Path: uriPath + nodeID}},
		NotBefore:    now.Add(-Backdate),
		NotAfter:     now.Add(cmp.Or(c.NodeLifetime, NodeLifetime)),
		KeyUsage:     x509.KeyUsageDigitalSignature,
	}
}

// NewKeyAndCSR creates a node's private key and a certificate signing request. The key never leaves the node.
func NewKeyAndCSR() (keyPEM, csrPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("could not generate node key: %w", err)
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, nil, fmt.Errorf("could not create certificate request: %w", err)
	}
	keyPEM, err = encodeKey(key)
	return keyPEM, encodePEM(pemCSR, der), err
}

// Fingerprint returns "sha256:" followed by the hexadecimal hash of the first certificate in certPEM.
func Fingerprint(certPEM []byte) (string, error) {
	certs, err := ParseCertificates(certPEM)
	if err != nil {
		return "", fmt.Errorf("could not compute the CA fingerprint: %w", err)
	}
	return FingerprintDER(certs[0].Raw), nil
}

// FingerprintDER returns "sha256:" followed by the hexadecimal hash of DER-encoded data, such as a certificate.
func FingerprintDER(der []byte) string {
	sum := sha256.Sum256(der)
	return "sha256:" + hex.EncodeToString(sum[:])
}

// EncodeCertificate returns the PEM form of a certificate.
func EncodeCertificate(c *x509.Certificate) []byte { return encodePEM(pemCert, c.Raw) }

// csrKey returns the public key in a certificate signing request. It verifies the request's signature, which proves
// that the sender has the private key.
func csrKey(csrPEM []byte) (*ecdsa.PublicKey, error) {
	block, _ := pem.Decode(csrPEM)
	if block == nil || block.Type != pemCSR {
		return nil, errors.New("no certificate request in the PEM text")
	}
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("could not parse certificate request: %w", err)
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("certificate request has an invalid signature: %w", err)
	}
	pub, ok := csr.PublicKey.(*ecdsa.PublicKey)
	if !ok || pub.Curve != elliptic.P256() {
		return nil, errors.New("the key in the certificate request is not ECDSA P-256")
	}
	return pub, nil
}

// CheckID returns an error unless s can be embedded safely in certificates, URIs and ALPN strings. The label, such as
// "node id", names the value in the error.
func CheckID(label, s string) error {
	if s == "" || len(s) > 64 {
		return fmt.Errorf("%s %q must have 1 to 64 characters", label, s)
	}
	for _, r := range s {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '-', r == '_', r == '.':
		default:
			return message.Errorf("%s %q:\nHINT: only letters, digits, dash, underscore and dot are allowed", label, s)
		}
	}
	return nil
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func encodeKey(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("could not encode private key: %w", err)
	}
	return encodePEM(pemKey, der), nil
}

// ParseKey parses an ECDSA private key in PKCS #8 PEM.
func ParseKey(keyPEM []byte) (*ecdsa.PrivateKey, error) {
	block, _ := pem.Decode(keyPEM)
	if block == nil || block.Type != pemKey {
		return nil, errors.New("no private key in the PEM text")
	}
	k, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("could not parse private key: %w", err)
	}
	key, ok := k.(*ecdsa.PrivateKey)
	if !ok {
		return nil, errors.New("private key is not ECDSA")
	}
	return key, nil
}

// ParseCertificates returns the certificates of a PEM bundle. It fails if there is none, or if there is other data.
func ParseCertificates(certPEM []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	for rest := certPEM; ; {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			if len(certs) == 0 || len(bytes.TrimSpace(rest)) > 0 {
				return nil, errors.New("no certificate in the PEM text, or extra data after it")
			}
			return certs, nil
		}
		if block.Type != pemCert {
			return nil, fmt.Errorf("expected a certificate, but found PEM block %q", block.Type)
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("could not parse certificate: %w", err)
		}
		certs = append(certs, c)
	}
}
