package access

import (
	"testing"

	"matriarch/internal/security/certificates"
)

func TestCertificatesShowSurvivesMalformedReport(t *testing.T) {
	k := newKeyedCluster(t)
	k.arbiterReport = func() (certificates.Report, error) {
		installed := certificates.InstalledCertificate{Use: "node", Issuer: "x"}
		return certificates.Report{Certs: []certificates.InstalledCertificate{installed}}, nil
	}
	k.run(0, "certificates", "show")
}
