package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
)

// PostgresCert describes a server or client certificate for PostgreSQL. The peer port does not accept either.
type PostgresCert struct {
	NodeID string
	Role   string   // database role that the client logs in as; empty: a server
	Hosts  []string // names and IPs by which clients reach the server; for a client, its NodeDNSName
}

// IssuePostgres creates a private key and a server or client certificate for PostgreSQL, as p describes. The
// certificate has the same lifetime as a node's certificate.
func (c *CA) IssuePostgres(p PostgresCert, now time.Time) (certPEM, keyPEM []byte, err error) {
	if err := CheckID("node id", p.NodeID); err != nil {
		return nil, nil, fmt.Errorf("could not issue a certificate for PostgreSQL: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("could not generate a key for PostgreSQL: %w", err)
	}
	tmpl := c.newTemplate(p.NodeID, "/postgres/", now)
	if p.Role != "" {
		tmpl.Subject.CommonName = p.Role
		tmpl.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	} else {
		tmpl.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	for _, h := range p.Hosts {
		if ip := net.ParseIP(h); ip != nil {
			tmpl.IPAddresses = append(tmpl.IPAddresses, ip)
		}
		tmpl.DNSNames = append(tmpl.DNSNames, h) // libpq 14 looks for IP addresses only among the DNS names.
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, c.cert, key.Public(), c.key)
	if err != nil {
		return nil, nil, fmt.Errorf("could not issue a certificate for PostgreSQL: %w", err)
	}
	keyPEM, err = encodeKey(key)
	return encodePEM(pemCert, der), keyPEM, err
}

// nodeSerial derives a serial number from the node id. All certificates of a node share it, so that the CA can revoke
// them without keeping a record of what it has issued.
func nodeSerial(nodeID string) *big.Int {
	sum := sha256.Sum256([]byte("matriarch node " + nodeID))
	sum[0] = sum[0]&0x7f | 0x40 // The number must be positive, and always has the same length.
	return new(big.Int).SetBytes(sum[:16])
}

// ListSerials returns the decimal serial number of each node's certificates.
func ListSerials(nodeIDs []string) (serials []string) {
	for _, id := range nodeIDs {
		serials = append(serials, nodeSerial(id).String())
	}
	return serials
}

// RevokePostgres signs a revocation list for the PostgreSQL certificates of the given nodes. The list is valid as long
// as the CA, because an expired list would reject all clients.
func (c *CA) RevokePostgres(nodeIDs []string, now time.Time) ([]byte, error) {
	list := &x509.RevocationList{
		Number: big.NewInt(now.UnixMilli()), ThisUpdate: now.Add(-Backdate), NextUpdate: c.cert.NotAfter,
	}
	for _, id := range nodeIDs {
		entry := x509.RevocationListEntry{SerialNumber: nodeSerial(id), RevocationTime: now}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, c.cert, c.key)
	if err != nil {
		return nil, fmt.Errorf("could not sign the revocation list: %w", err)
	}
	return encodePEM(pemCRL, der), nil
}

const pemCRL = "X509 CRL"

// RevokesExactly reports whether crlPEM has one revocation list from each CA, in order, and whether each list revokes
// exactly the given nodes for as long as its CA is valid.
func RevokesExactly(crlPEM []byte, nodeIDs []string, cas ...*CA) bool {
	want := ListSerials(nodeIDs)
	slices.Sort(want)
	for _, ca := range cas {
		block, rest := pem.Decode(crlPEM)
		if block == nil || block.Type != pemCRL {
			return false
		}
		crlPEM = rest
		list, err := x509.ParseRevocationList(block.Bytes)
		if err != nil || list.CheckSignatureFrom(ca.cert) != nil || list.NextUpdate.Before(ca.cert.NotAfter) {
			return false
		}
		var have []string
		for _, e := range list.RevokedCertificateEntries {
			have = append(have, e.SerialNumber.String())
		}
		slices.Sort(have)
		if !slices.Equal(have, want) {
			return false
		}
	}
	return len(bytes.TrimSpace(crlPEM)) == 0
}

// Certificate summarizes a certificate for display and for scheduling its renewal.
type Certificate struct {
	Subject     string    `json:"subject"`
	Fingerprint string    `json:"fingerprint"`
	Issuer      string    `json:"issuer"` // fingerprint of the signing CA; empty if the CA is unknown
	NotBefore   time.Time `json:"not_before"`
	NotAfter    time.Time `json:"not_after"`
	Hosts       []string  `json:"hosts,omitempty"`
}

// RenewAt returns the time at which two thirds of the certificate's lifetime have passed.
func (c Certificate) RenewAt() time.Time {
	made := c.NotBefore.Add(Backdate)
	return made.Add(c.NotAfter.Sub(made) * 2 / 3)
}

// Describe summarizes the first certificate in certPEM, and looks for its issuer among the CAs in caPEM.
func Describe(certPEM, caPEM []byte) (Certificate, error) {
	certs, err := ParseCertificates(certPEM)
	if err != nil {
		return Certificate{}, err
	}
	c := certs[0]
	out := Certificate{
		Subject: c.Subject.CommonName, Fingerprint: FingerprintDER(c.Raw),
		NotBefore: c.NotBefore, NotAfter: c.NotAfter, Hosts: slices.Clone(c.DNSNames),
	}
	for _, ip := range c.IPAddresses {
		out.Hosts = append(out.Hosts, ip.String())
	}
	slices.Sort(out.Hosts)
	out.Hosts = slices.Compact(out.Hosts)
	if len(caPEM) == 0 {
		return out, nil
	}
	cas, err := ParseCertificates(caPEM)
	if err != nil {
		return Certificate{}, err
	}
	for _, ca := range cas {
		if c.CheckSignatureFrom(ca) == nil {
			out.Issuer = FingerprintDER(ca.Raw)
		}
	}
	return out, nil
}

// CheckKeyPair returns an error unless the key belongs to the certificate.
func CheckKeyPair(certPEM, keyPEM []byte) error {
	if _, err := tls.X509KeyPair(certPEM, keyPEM); err != nil {
		return fmt.Errorf("key and certificate do not match: %w", err)
	}
	return nil
}

// IsPostgresCertificate reports whether a certificate was issued for a node's PostgreSQL. PostgreSQL's account can read
// the key of such a certificate.
func IsPostgresCertificate(c *x509.Certificate) bool {
	return slices.ContainsFunc(c.URIs, func(u *url.URL) bool {
		return u.Scheme == "matriarch" && strings.HasPrefix(u.Path, "/postgres/")
	})
}

// NodeIDOf returns the ID of the node for which a node certificate or a PostgreSQL certificate was issued. It returns
// "" for any other certificate.
func NodeIDOf(c *x509.Certificate) (nodeID string) {
	for _, u := range c.URIs {
		if u.Scheme != "matriarch" {
			continue
		}
		for _, kind := range []string{"/node/", "/postgres/"} {
			if id, ok := strings.CutPrefix(u.Path, kind); ok {
				return id
			}
		}
	}
	return ""
}
