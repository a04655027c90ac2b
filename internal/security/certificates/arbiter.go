package certificates

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/transport/pki"
)

// IssueFunc asks another node to sign this node's certificate signing request. It returns the certificate and all
// trusted CA certificates, beginning with the issuer, in PEM.
type IssueFunc func(ctx context.Context, csr []byte) (cert, cas []byte, err error)

// renewThroughPeer renews this node's certificate if it is due, if its copy of the CA's certificate has expired, or if
// force is set. It is for a node without the CA's key, so another node signs the certificate. This node then trusts the
// same CAs as that node.
func (k *Keeper) renewThroughPeer(ctx context.Context, now time.Time, force bool) error {
	m, err := k.cfg.Dir.Material()
	if err != nil {
		return err
	}
	have, err := pki.Describe(m.Cert, m.CA)
	ca, caErr := pki.Describe(m.CA, nil)
	switch err := errors.Join(err, caErr); {
	case err != nil:
		return fmt.Errorf("could not read this node's certificate: %w", err)
	case !force && now.Before(have.RenewAt()) && now.Before(ca.NotAfter) && pki.CheckKeyPair(m.Cert, m.Key) == nil:
		return k.swap(m)
	}
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return err
	}
	cert, cas, err := k.cfg.Issue(ctx, csr)
	switch {
	case err != nil && !now.Before(have.NotAfter):
		return message.Errorf("this node's certificate expired on %s, so other nodes refuse its connections:"+
			"\nHINT: run 'matriarch join' again with a new token and the same state directory: %w",
			have.NotAfter.Format(time.DateOnly), err)
	case err != nil:
		return fmt.Errorf("could not renew this node's certificate through another node: %w", err)
	}
	if c, err := pki.Describe(cert, cas); err != nil || c.Issuer == "" || pki.CheckKeyPair(cert, key) != nil {
		return errors.Join(errors.New("could not renew this node's certificate: "+
			"another node returned a certificate that is invalid or does not match the key"),
			err)
	}
	// Save the CAs first, because the peers must be trusted whichever certificate this node presents.
	if err := k.cfg.Dir.SaveMaterial(statedir.Material{CA: cas}); err != nil {
		return err
	}
	if err := k.cfg.Dir.SaveKeyPair(cert, key); err != nil {
		return err
	}
	k.cfg.Log.Info("node certificate renewed", "node", k.cfg.Self.Name)
	return k.swap(statedir.Material{Cert: cert, Key: key, CA: cas})
}
