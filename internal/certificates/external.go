package certificates

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"matriarch/internal/account"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport/pki"
)

// maxPEMSize is the size limit of a certificate or key file that the operator supplies, in bytes.
const maxPEMSize = 4 << 20

// externalFiles holds the PEM data that the operator supplies: PostgreSQL's server certificate and key, and the CAs
// that are trusted in addition to the cluster's CA. The fields cert and key are nil if the server uses a certificate
// from the cluster's CA.
type externalFiles struct{ cert, key, cas []byte }

// loadExternal reads and validates the certificate files that the operator supplies, and returns the data to install.
// For a file that is invalid, it returns the currently installed data instead, and validationErr says what is wrong.
// The server certificate is also validated against the CAs that this node trusts, including the cluster's CA, so that
// PostgreSQL never presents a certificate that its own node would reject.
func (k *Keeper) loadExternal(
	installed pghost.TLSFiles, clusterCAs []byte, now time.Time,
) (use externalFiles, validationErr error) {
	before := externalFiles{installed.ServerCert, installed.ServerKey, pki.ExternalCAs(installed.CA)}
	cas, caErr := k.cfg.OperatorFiles.loadCAs(now)
	if caErr != nil {
		cas, caErr = before.cas, fmt.Errorf("certificates.ca_file: %w; the previous CA certificate stays in use", caErr)
	}
	if k.cfg.OperatorFiles.CertFile == "" {
		return externalFiles{cas: cas}, caErr
	}
	trusted := func(cas []byte) []byte { return bytes.Join([][]byte{clusterCAs, cas}, nil) }
	cert, key, err := k.cfg.OperatorFiles.loadPair(trusted(cas), k.cfg.Host, now)
	if err == nil {
		return externalFiles{cert, key, cas}, caErr
	}
	validationErr = errors.Join(caErr,
		fmt.Errorf("certificates.cert_file and key_file: %w; the previous certificate and key stay in use", err))
	if c, err := pki.Describe(before.cert, clusterCAs); err != nil || c.Issuer != "" {
		return externalFiles{cas: cas}, validationErr
	}
	if pki.VerifyServerCertificate(before.cert, trusted(cas), k.cfg.Host, now) != nil {
		cas = before.cas
	}
	return externalFiles{before.cert, before.key, cas}, validationErr
}

// Check returns the errors for which a Keeper would refuse the files. The argument host is the server's address.
func (f OperatorFiles) Check(clusterCAs []byte, host string, now time.Time) []error {
	cas, err := f.loadCAs(now)
	if err != nil { // The server certificate cannot be verified without its CA.
		return []error{fmt.Errorf("certificates.ca_file: %w", err)}
	}
	if f.CertFile == "" {
		return nil
	}
	if _, _, err := f.loadPair(bytes.Join([][]byte{clusterCAs, cas}, nil), host, now); err != nil {
		return []error{fmt.Errorf("certificates.cert_file and key_file: %w", err)}
	}
	return nil
}

func (f OperatorFiles) loadCAs(now time.Time) ([]byte, error) {
	if f.CAFile == "" {
		return nil, nil
	}
	cas, err := account.ReadConfigured(f.CAFile, maxPEMSize)
	if err != nil {
		return nil, err
	}
	cas = pki.ExtractCertificates(cas)
	return cas, pki.CheckCAs(cas, now)
}

func (f OperatorFiles) loadPair(cas []byte, host string, now time.Time) (cert, key []byte, err error) {
	if cert, err = account.ReadConfigured(f.CertFile, maxPEMSize); err != nil {
		return nil, nil, err
	}
	if key, err = account.ReadConfigured(f.KeyFile, maxPEMSize); err != nil {
		return nil, nil, err
	}
	if err := pki.CheckKeyPair(cert, key); err != nil { // Perhaps only one of the two has been replaced so far.
		return nil, nil, err
	}
	cert = pki.ExtractCertificates(cert)
	return cert, key, pki.VerifyServerCertificate(cert, cas, host, now)
}
