package certificates

import (
	"context"
	"fmt"
	"time"

	"matriarch/transport/pki"
)

// TrustNextCA is the first step of a CA rotation. The node stores the next CA with its key, and from then on accepts
// certificates from that CA. It returns an error if a rotation to another CA is in progress.
func (k *Keeper) TrustNextCA(ctx context.Context, certPEM, keyPEM []byte) error {
	ca, err := pki.LoadCA(certPEM, keyPEM)
	if err != nil {
		return err
	}
	if ca.ClusterID() != k.cfg.Self.ClusterID {
		return fmt.Errorf("the CA belongs to cluster %s, but this node belongs to cluster %s",
			ca.ClusterID(), k.cfg.Self.ClusterID)
	}
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.StageCA(certPEM, keyPEM) })
}

// ActivateNextCA is the second step of a CA rotation. The CA with the given fingerprint becomes the signing CA, and
// reissues this node's certificates. The caller must first make sure that all nodes trust that CA.
func (k *Keeper) ActivateNextCA(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.AdvanceCA(fingerprint) })
}

// AbandonNextCA cancels a CA rotation after its first step: the node stops trusting the next CA, which has the given
// fingerprint. It returns an error if that CA has already become this node's signing CA.
func (k *Keeper) AbandonNextCA(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.ForgetCA(fingerprint) })
}

// DropOldCA is the last step of a CA rotation. The node stops trusting the replaced CA, and trusts only the signing CA.
// DropOldCA returns an error unless the signing CA has the given fingerprint. The caller must first make sure that all
// nodes present certificates from the signing CA.
func (k *Keeper) DropOldCA(ctx context.Context, fingerprint string) error {
	return k.changeCAs(ctx, func() error { return k.cfg.Dir.DropOldCA(fingerprint) })
}

// ExportCA returns the certificate and the private key of the CA with the given fingerprint. The caller may send them
// only to database nodes of the cluster, each of which has the signing CA's key anyway.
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
	return nil, nil, fmt.Errorf("node %s does not have the CA %s", k.cfg.Self.Name, fingerprint)
}

// changeCAs runs one step of a CA rotation while holding k.mu, and then updates the node's certificates to match the
// new set of CAs.
func (k *Keeper) changeCAs(ctx context.Context, step func() error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := step(); err != nil {
		return err
	}
	defer k.Wake() // After an error, Run repeats the check until it succeeds.
	return k.ensure(ctx, time.Now(), false)
}
