package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
)

func TestIsRoot(t *testing.T) {
	for issuer, want := range map[string]bool{"My Root": true, " my  ROOT ": true, "Other Root": false} {
		ca := &x509.Certificate{Subject: pkix.Name{CommonName: "My Root"}, Issuer: pkix.Name{CommonName: issuer}}
		if isRoot(ca) != want {
			t.Errorf("issuer %q: want %t", issuer, want)
		}
	}
}
