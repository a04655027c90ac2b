package certificates

import (
	"fmt"
	"slices"
	"time"

	"matriarch/transport/pki"
)

// Report describes a node's certificates, for display and for the command that rotates the CA.
type Report struct {
	Node    string                 `json:"node"`
	Signing string                 `json:"signing"`        // fingerprint of the CA that signs
	Expires time.Time              `json:"ca_not_after"`   // when the signing CA expires
	Next    string                 `json:"next,omitempty"` // fingerprint of the CA that will take over
	Old     string                 `json:"old,omitempty"`  // fingerprint of the replaced CA, while it is trusted
	Certs   []InstalledCertificate `json:"certificates"`
	Refused string                 `json:"refused,omitempty"` // what is wrong with the operator's own files
	// FormerExpiry is set if the request has extended the CA. It says when earlier copies of its certificate expire.
	FormerExpiry time.Time `json:"former_ca_not_after,omitzero"`
}

// UsesSigningCA reports whether the current signing CA issued all of the node's certificates. Certificates from an
// unknown CA, such as the operator's own, are ignored.
func (r Report) UsesSigningCA() bool {
	isFromOtherCA := func(c InstalledCertificate) bool { return c.Issuer != r.Signing && c.Issuer != "" }
	return !slices.ContainsFunc(r.Certs, isFromOtherCA)
}

// HasServerCertificate reports whether Matriarch manages the certificate of the node's PostgreSQL.
func (r Report) HasServerCertificate() bool {
	return slices.ContainsFunc(r.Certs, func(c InstalledCertificate) bool { return c.Use == useServer })
}

// InstalledCertificate describes one certificate that a node uses, with its purpose and the time of its next renewal.
type InstalledCertificate struct {
	Use string    `json:"use"` // node, server, superuser, replication
	Due time.Time `json:"renewed_at"`
	pki.Certificate
}

// Show returns a description of the node's CAs and of the certificates that the node uses.
func (k *Keeper) Show() (Report, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.show()
}

func (k *Keeper) show() (Report, error) {
	out := Report{Node: k.cfg.Self.Name}
	if k.refused != nil {
		out.Refused = k.refused.Error()
	}
	bundle, err := k.cfg.Dir.TrustedCAs()
	if err != nil {
		return out, err
	}
	ca, err := pki.Describe(bundle, nil)
	if err != nil {
		return out, err
	}
	out.Signing, out.Expires = ca.Fingerprint, ca.NotAfter
	out.Next, err = k.cfg.Dir.NextCA()
	if err != nil {
		return out, err
	}
	out.Old, err = k.cfg.Dir.OldCA()
	if err != nil {
		return out, err
	}
	m, err := k.cfg.Dir.Material()
	if err != nil {
		return out, err
	}
	pems := map[string][]byte{useNode: m.Cert}
	if k.cfg.Postgres != nil {
		f, err := k.cfg.Postgres.ReadTLS()
		if err != nil {
			return out, err
		}
		pems[useServer] = f.ServerCert
		pems[useSuperuser] = f.SuperuserCert
		pems[useReplication] = f.ReplicationCert
	}
	for _, use := range Uses(k.cfg.Postgres != nil)[1:] { // The first use is the CA.
		c, err := pki.Describe(pems[use], bundle)
		if err != nil {
			return out, fmt.Errorf("could not read the %s certificate: %w", use, err)
		}
		out.Certs = append(out.Certs, InstalledCertificate{Use: use, Due: c.RenewAt(), Certificate: c})
	}
	return out, nil
}
