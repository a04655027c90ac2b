package enroll

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/durable"
	"matriarch/transport/pki"
)

// firstNode holds everything that bootstrap generates for the first node of a new cluster: its identity, certificates
// and passwords, the first Raft command, and a join token.
type firstNode struct {
	id       statedir.Identity
	material statedir.Material
	secrets  map[string]string
	command  fsm.Bootstrap
	token    credentials.IssuedToken
}

func newFirstNode(cfg config.Config, opts BootstrapOptions, now time.Time) (firstNode, error) {
	clusterID, node := uuid.New().String(), statedir.Member(cfg, fsm.NodeID(cfg.Node.ID))
	m := firstNode{
		id: statedir.Identity{ClusterID: clusterID, Incarnation: 1, NodeID: node.ID, Name: node.Name},
		secrets: map[string]string{
			statedir.Superuser: statedir.NewPassword(), statedir.Replication: statedir.NewPassword(),
		},
	}
	ca, err := pki.NewCA(clusterID, now)
	if err != nil {
		return m, fmt.Errorf("could not generate the CA: %w", err)
	}
	m.material, err = issueNodeMaterial(ca, node, now)
	if err != nil {
		return m, err
	}
	m.token, err = credentials.NewToken(clusterID, ca.Fingerprint(), cfg.Advertise, now,
		credentials.TokenOptions{TTL: opts.TokenTTL, Uses: opts.TokenUses})
	if err != nil {
		return m, fmt.Errorf("could not generate the join token: %w", err)
	}
	m.command = fsm.Bootstrap{ClusterID: clusterID, Incarnation: 1, Settings: opts.Settings, Node: node}
	m.command.Init = opts.Init
	m.command.Declared.HBA = opts.DeclaredHBA
	m.command.DeclaredSettings = opts.DeclaredSettings
	if opts.TokenUses > 0 {
		m.command.Token = &m.token.Record
	}
	return m, nil
}

// issueNodeMaterial generates a key for the node n, and signs a certificate for it. The result also contains the CA's
// certificate and key.
func issueNodeMaterial(ca *pki.CA, n fsm.Node, now time.Time) (m statedir.Material, err error) {
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return m, fmt.Errorf("could not generate the node's key: %w", err)
	}
	cert, err := ca.SignCSR(csr, string(n.ID), n.Name, now)
	if err != nil {
		return m, fmt.Errorf("could not sign the node's certificate: %w", err)
	}
	caKey, err := ca.KeyPEM()
	if err != nil {
		return m, fmt.Errorf("could not encode the CA's key: %w", err)
	}
	return statedir.Material{Cert: cert, Key: key, CA: ca.CertPEM(), CAKey: caKey}, nil
}

// write saves the first node's files in the state directory. It writes identity.json last, because that file makes the
// host a member.
func (m firstNode) write(dir statedir.Dir) error {
	if err := dir.SaveMaterial(m.material); err != nil {
		return err
	}
	if err := dir.SaveSecrets(m.secrets); err != nil {
		return err
	}
	b, err := json.Marshal(m.command)
	if err != nil {
		return fmt.Errorf("could not encode the initial cluster state: %w", err)
	}
	if err := durable.WritePrivateFile(dir.BootstrapFile(), b); err != nil {
		return fmt.Errorf("could not write the initial cluster state: %w", err)
	}
	return dir.Save(m.id)
}

// remove deletes the first node's files from the state directory, so that a failed bootstrap can be repeated.
func (m firstNode) remove(dir statedir.Dir) error {
	return errors.Join(
		os.Remove(dir.File()), os.Remove(dir.BootstrapFile()),
		os.RemoveAll(filepath.Dir(dir.CAFile())), os.RemoveAll(filepath.Dir(dir.SecretFile(statedir.Superuser))),
	)
}
