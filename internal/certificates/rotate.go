package certificates

import (
	"context"
	"fmt"
	"time"

	"matriarch/transport/pki"
)

// Trust is the first step of a rotation: this node stores the next CA with its key, and accepts its certificates. It
// refuses a CA other than that of a rotation in progress.
func (k *Keeper) Trust(ctx context.Context, certPEM, keyPEM []byte) error {
	ca, err := pki.LoadCA(certPEM, keyPEM)
	if err != nil {
		return err
	}
	if ca.ClusterID() != k.cfg.Self.ClusterID {
		return fmt.Errorf("the CA is of cluster %s, this node of %s", ca.ClusterID(), k.cfg.Self.ClusterID)
	}
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.StageCA(certPEM, keyPEM) })
}

// Sign is the second step: the CA with this fingerprint signs from now on, and reissues this node's certificates. All
// nodes must trust it already.
func (k *Keeper) Sign(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.AdvanceCA(fingerprint) })
}

// Forget undoes Trust, unless the CA already signs on this node.
func (k *Keeper) Forget(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.ForgetCA(fingerprint) })
}

// Drop is the last step: only the CA with this fingerprint stays trusted. All nodes must already present its
// certificates.
func (k *Keeper) Drop(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.DropOldCA(fingerprint) })
}

// ExportCA returns the certificate and the key of the CA with this fingerprint. They may be sent only to members, each
// of which has the signing CA's key anyway.
func (k *Keeper) ExportCA(fingerprint string) (certPEM, keyPEM []byte, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	cas, err := k.cfg.Dir.CAs()
	if err != nil {
		return nil, nil, err
	}
	for _, ca := range cas {
		if ca.Fingerprint() == fingerprint {
			keyPEM, err := ca.KeyPEM()
			return ca.CertPEM(), keyPEM, err
		}
	}
	return nil, nil, fmt.Errorf("%s does not have the CA %s", k.cfg.Self.Name, fingerprint)
}

// changeCAs runs one step of a rotation under the lock, and then brings the certificates in line with the new CAs.
func (k *Keeper) changeCAs(ctx context.Context, step func() error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := step(); err != nil {
		return err
	}
	return k.ensure(ctx, time.Now(), false)
}
