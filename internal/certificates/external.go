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

// maxPEMSize bounds files that the operator brings, in bytes.
const maxPEMSize = 4 << 20

// externalFiles are what the operator brings: a server's certificate with its key, none where the server shows one of ours, and CAs that are
// trusted beside the cluster's.
type externalFiles struct{ cert, key, cas []byte }

// loadExternal is what of the operator's is to be used, beside these CAs of the cluster. What is wrong with his files is refused, and then
// it is what was in use before. They are judged together: a server never shows what its own node would not trust.
func (k *Keeper) loadExternal(installed pghost.TLSFiles, cluster []byte, now time.Time) (use externalFiles, refused error) {
	before := externalFiles{installed.ServerCert, installed.ServerKey, pki.ExternalCAs(installed.CA)}
	cas, caErr := k.loadExternalCAs(now)
	if caErr != nil {
		cas, caErr = before.cas, fmt.Errorf("certificates.ca_file: %w; the previous one stays in use", caErr)
	}
	if k.cfg.Own.CertFile == "" {
		return externalFiles{cas: cas}, caErr
	}
	trusted := func(cas []byte) []byte { return bytes.Join([][]byte{cluster, cas}, nil) }
	cert, key, err := k.loadExternalPair(trusted(cas), now)
	if err == nil {
		return externalFiles{cert, key, cas}, caErr
	}
	refused = errors.Join(caErr, fmt.Errorf("certificates.cert_file and key_file: %w; the previous ones stay in use", err))
	if c, err := pki.Describe(before.cert, cluster); err != nil || c.Issuer != "" {
		return externalFiles{cas: cas}, refused
	}
	if pki.VerifyServerCertificate(before.cert, trusted(cas), k.cfg.Host, now) != nil {
		cas = before.cas
	}
	return externalFiles{before.cert, before.key, cas}, refused
}

func (k *Keeper) loadExternalCAs(now time.Time) ([]byte, error) {
	if k.cfg.Own.CAFile == "" {
		return nil, nil
	}
	cas, err := account.ReadConfigured(k.cfg.Own.CAFile, maxPEMSize)
	if err != nil {
		return nil, err
	}
	cas = pki.ExtractCertificates(cas)
	return cas, pki.CheckCAs(cas, now)
}

func (k *Keeper) loadExternalPair(cas []byte, now time.Time) (cert, key []byte, err error) {
	if cert, err = account.ReadConfigured(k.cfg.Own.CertFile, maxPEMSize); err != nil {
		return nil, nil, err
	}
	if key, err = account.ReadConfigured(k.cfg.Own.KeyFile, maxPEMSize); err != nil {
		return nil, nil, err
	}
	if err := pki.CheckKeyPair(cert, key); err != nil { // or half of it was replaced so far
		return nil, nil, err
	}
	cert = pki.ExtractCertificates(cert)
	return cert, key, pki.VerifyServerCertificate(cert, cas, k.cfg.Host, now)
}
