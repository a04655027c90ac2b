package certificates

import (
	"context"
	"fmt"
	"time"

	"matriarch/transport/pki"
)

// Trust is the first step of a rotation: this node also accepts who shows a certificate of the next CA, and has its key. Another CA
// than the one of a rotation under way is refused.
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

// Sign is the second step: the CA with this fingerprint signs from now on, everything of this node first. It has to be trusted by all
// nodes before.
func (k *Keeper) Sign(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.AdvanceCA(fingerprint) })
}

// Forget takes back a Trust, as long as this CA does not sign here.
func (k *Keeper) Forget(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.ForgetCA(fingerprint) })
}

// Drop is the last step: no CA is trusted but the one with this fingerprint. All nodes have to show its certificates before.
func (k *Keeper) Drop(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.DropOldCA(fingerprint) })
}

// ExportCA gives certificate and key of the CA with this fingerprint, to members only: each of them has the key of the CA that signs.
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
