package transporttest

import (
	"fmt"

	"matriarch/transport/pki"
)

// Fingerprints returns the fingerprints of a PEM bundle's certificates, in order.
func Fingerprints(bundle []byte) ([]string, error) {
	certs, err := pki.ParseCertificates(bundle)
	if err != nil {
		return nil, fmt.Errorf("fingerprint: %w", err)
	}
	out := make([]string, 0, len(certs))
	for _, c := range certs {
		out = append(out, pki.FingerprintDER(c.Raw))
	}
	return out, nil
}
