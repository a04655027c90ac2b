package pki

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"matriarch/internal/util/message"
	"matriarch/internal/util/tlspolicy"
)

// ErrOtherHost means that a certificate is trusted, but does not name the host.
var ErrOtherHost = errors.New("the certificate is not valid")

// VerifyServerCertificate checks a server's certificate as libpq does with sslmode=verify-full. certPEM contains the
// server's certificate, followed by any intermediate certificates.
func VerifyServerCertificate(certPEM, caPEM []byte, host string, now time.Time) error {
	chain, err := verifyServerChain(certPEM, caPEM, now)
	if err == nil && !matchesHost(chain[0], host) {
		return fmt.Errorf("%w for %s, the address at which the other nodes reach this server", ErrOtherHost, host)
	}
	return err
}

// CheckRevocations returns an error unless each CA has a current list, and the lists admit a server's certificate. It
// ignores a certificate that is empty, or that the CAs cannot verify.
func CheckRevocations(certPEM, caPEM, lists []byte, now time.Time) error {
	r, err := tlspolicy.ParseRevocations(caPEM, lists)
	if err != nil {
		return err
	}
	if chain, err := verifyServerChain(certPEM, caPEM, now); err == nil {
		if err := r.CheckChain(chain, now); err != nil {
			return fmt.Errorf("the other nodes would refuse this server: %w", err)
		}
		for _, ca := range chain[1:] { // The other nodes require only the lists of the CAs in their file.
			if !bytes.Contains(caPEM, EncodeCertificate(ca)) {
				return fmt.Errorf("the intermediate CA %q must be in certificates.ca_file on all nodes", ca.Subject)
			}
		}
	}
	return r.CheckComplete(now)
}

// verifyServerChain returns the chain from a server's certificate to a self-signed CA.
func verifyServerChain(certPEM, caPEM []byte, now time.Time) ([]*x509.Certificate, error) {
	chain, err := ParseCertificates(certPEM)
	if err != nil {
		return nil, err
	}
	leaf := chain[0]
	if err := CheckValidity(leaf, now); err != nil {
		return nil, err
	}
	cas, err := ParseCertificates(caPEM)
	if err != nil {
		return nil, err
	}
	roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
	for _, ca := range cas {
		if isRoot(ca) {
			roots.AddCert(ca)
		} else {
			intermediates.AddCert(ca)
		}
	}
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	// Verify requires the key usage of a TLS server by default.
	chains, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, CurrentTime: now})
	if err != nil {
		return nil, message.Errorf("the certificate is not signed by a CA that the nodes trust (%w):"+
			"\nHINT: add its CA to certificates.ca_file on all nodes", err)
	}
	return chains[0], nil
}

// matchesHost compares names as libpq does: it accepts an IP address among the DNS names, and uses the common name if
// the certificate has no other name.
func matchesHost(c *x509.Certificate, host string) bool {
	return c.VerifyHostname(host) == nil || slices.Contains(c.DNSNames, host) ||
		len(c.DNSNames)+len(c.IPAddresses) == 0 && c.Subject.CommonName == host
}

// CheckValidity returns an error if now is outside the certificate's validity period.
func CheckValidity(c *x509.Certificate, now time.Time) error {
	switch {
	case now.After(c.NotAfter):
		return fmt.Errorf("the certificate expired at %s", c.NotAfter.Format(time.RFC3339))
	case now.Before(c.NotBefore):
		return fmt.Errorf("the certificate is not valid before %s", c.NotBefore.Format(time.RFC3339))
	}
	return nil
}

// ExtractCertificates returns the certificates of a PEM file, without comments and keys.
func ExtractCertificates(file []byte) []byte {
	var out []byte
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == pemCert {
			out = append(out, encodePEM(pemCert, block.Bytes)...)
		}
	}
	return out
}

// ExtractRevocationLists returns the revocation lists of a PEM file. It fails if there is none, or if one is damaged.
func ExtractRevocationLists(file []byte) (lists []byte, _ error) {
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != pemCRL {
			continue
		}
		if _, err := x509.ParseDERCRL(block.Bytes); err != nil { //nolint:staticcheck // Only this one reads version 1.
			return nil, err
		}
		lists = append(lists, encodePEM(pemCRL, block.Bytes)...)
	}
	if begin := []byte("BEGIN " + pemCRL); bytes.Count(lists, begin) != bytes.Count(file, begin) {
		return nil, errors.New("the file contains an incomplete revocation list")
	}
	if lists == nil {
		return nil, errors.New("the file contains no revocation list in PEM format")
	}
	return lists, nil
}

// CheckListLifetimes returns an error if a list has expired, or has less than a tenth of its lifetime left.
func CheckListLifetimes(lists []byte, now time.Time) error {
	for block, rest := pem.Decode(lists); block != nil; block, rest = pem.Decode(rest) {
		signed, err := x509.ParseDERCRL(block.Bytes) //nolint:staticcheck // Only this one reads version 1.
		if err != nil {
			return err
		}
		list := signed.TBSCertList
		if end := list.NextUpdate; !end.IsZero() && end.Sub(now) < end.Sub(list.ThisUpdate)/10 {
			return message.Errorf("the list of %q is valid only until %s, after which PostgreSQL refuses all "+
				"clients of that CA, and the nodes refuse its servers:"+
				"\nHINT: replace the list", list.Issuer, end.Format(time.RFC3339))
		}
	}
	return nil
}

// CheckCAs returns an error unless the bundle contains only CA certificates, at least one of which is valid now,
// and includes their roots.
func CheckCAs(caPEM []byte, now time.Time) error {
	cas, err := ParseCertificates(caPEM)
	if err != nil {
		return err
	}
	var errs []error
	for _, c := range cas {
		if !c.IsCA {
			return fmt.Errorf("the certificate of %q is not a CA certificate", c.Subject.CommonName)
		}
		errs = append(errs, CheckValidity(c, now))
	}
	if !slices.Contains(errs, nil) { // An expired CA next to its successor is harmless.
		return errors.Join(errs...)
	}
	return tlspolicy.CheckRoots(cas, now)
}

// IsClusterCA reports whether a Matriarch cluster created a CA.
func IsClusterCA(ca *x509.Certificate) bool {
	return slices.ContainsFunc(ca.URIs, func(u *url.URL) bool { return u.Scheme == "matriarch" })
}

// ExternalCAs returns the certificates in a PEM bundle that no Matriarch cluster created, that is, the CAs that an
// operator added.
func ExternalCAs(bundle []byte) []byte {
	cas, _ := ParseCertificates(bundle) // It returns nil after an error.
	var out []byte
	for _, c := range cas {
		if !IsClusterCA(c) {
			out = append(out, EncodeCertificate(c)...)
		}
	}
	return out
}
