package access

import (
	"testing"

	"matriarch/internal/security/certificates"
	"matriarch/transport/pki"
)

func TestCertificatesShowSurvivesMalformedReport(t *testing.T) {
	k := newKeyedCluster(t)
	k.arbiterReport = func() (certificates.Report, error) {
		installed := certificates.InstalledCertificate{Use: "node", Certificate: pki.Certificate{Issuer: "x"}}
		return certificates.Report{Certs: []certificates.InstalledCertificate{installed}}, nil
	}
	k.run(0, "certificates", "show")
}
