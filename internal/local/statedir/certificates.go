package statedir

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"

	"matriarch/internal/util/message"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// CertFile returns the path of the node's certificate.
func (d Dir) CertFile() string { return d.path("tls/node.crt") }

// KeyFile returns the path of the node's private key.
func (d Dir) KeyFile() string { return d.path("tls/node.key") }

// CAFile returns the path of the certificate of the cluster's signing CA. If the node joined during a CA rotation, the
// other trusted CAs follow in the same file.
func (d Dir) CAFile() string { return d.path("tls/ca.crt") }

// CAKeyFile returns the path of the CA's private key. Every database node has the key, so that any leader can sign
// certificates.
func (d Dir) CAKeyFile() string { return d.path("tls/ca.key") }

// NextCAFile returns the path of the next CA's certificate. The file exists only during a CA rotation, while that CA is
// trusted but does not sign yet.
func (d Dir) NextCAFile() string { return d.path("tls/next.crt") }

// NextCAKeyFile returns the path of the next CA's private key, which exists only during a CA rotation.
func (d Dir) NextCAKeyFile() string { return d.path("tls/next.key") }

// OldCAFile returns the path of the certificate of the CA that a rotation has replaced. The file exists as long as that
// CA is trusted.
func (d Dir) OldCAFile() string { return d.path("tls/old.crt") }

// OldCAKeyFile returns the path of the replaced CA's private key, which is still needed to sign that CA's revocation
// list.
func (d Dir) OldCAKeyFile() string { return d.path("tls/old.key") }

func (d Dir) tlsDir() string { return d.path("tls") }

func (d Dir) pendingFile() string { return d.path("tls/renewed.pem") }

func (d Dir) verificationFile() string { return d.path("tls/verified-by-nodes") }

// SaveVerification records whether the nodes verify PostgreSQL's certificate, which they do unless postgresql_tls is
// off. A starting node needs that fact before it has loaded the cluster state.
func (d Dir) SaveVerification(isVerified bool) error {
	if isVerified {
		return writeFile(d.verificationFile(), nil)
	}
	return remove(d.verificationFile())
}

// RequiresVerification returns the last argument of SaveVerification, and false on a new node.
func (d Dir) RequiresVerification() bool {
	_, err := readFile(d.verificationFile())
	return err == nil
}

// Material holds a node's certificate and private key, the trusted CA certificates and the CA's private key, all in
// PEM. CAKey may be empty.
type Material struct {
	Cert, Key, CA, CAKey []byte
}

// SaveMaterial writes each non-empty certificate and key in m to its file in the state directory.
func (d Dir) SaveMaterial(m Material) error {
	if err := errors.Join(ensurePrivateDir(d.tlsDir()), remove(d.removedFile())); err != nil {
		return fmt.Errorf("could not save certificates: %w", err)
	}
	if len(m.CAKey) > 0 { // The node may have belonged to another cluster.
		if err := remove(d.serverCAsFile(), d.serverListsFile()); err != nil {
			return fmt.Errorf("could not save certificates: %w", err)
		}
	}
	return wrap("could not save certificates", writePEMFiles([]pemFile{
		{d.CAFile(), m.CA}, {d.CAKeyFile(), m.CAKey}, {d.KeyFile(), m.Key}, {d.CertFile(), m.Cert},
	}))
}

// SaveKeyPair replaces the node's certificate and private key. It first saves both together in one temporary file. If a
// crash interrupts the replacement, Dir.TLS completes it from that file at the next start.
func (d Dir) SaveKeyPair(cert, key []byte) error {
	if err := writeFile(d.pendingFile(), append(bytes.Clone(cert), key...)); err != nil {
		return fmt.Errorf("could not save certificate: %w", err)
	}
	if err := d.SaveMaterial(Material{Cert: cert, Key: key}); err != nil {
		return err
	}
	return wrap("could not save certificate", remove(d.pendingFile()))
}

// finishKeyPair completes a replacement of the node's certificate and key that a crash interrupted, if there is one.
func (d Dir) finishKeyPair() error {
	both, err := readFile(d.pendingFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("could not finish the certificate renewal: %w", err)
	}
	at := bytes.Index(both, []byte("-----BEGIN PRIVATE KEY-----"))
	if at < 0 {
		return message.Errorf("could not finish the certificate renewal: file %s is damaged;\nHINT: remove it",
			d.pendingFile())
	}
	return d.SaveKeyPair(both[:at], both[at:])
}

// TLS loads the node's certificate, key and trusted CAs for TLS handshakes with other nodes. It first completes an
// interrupted renewal of the certificate.
func (d Dir) TLS() (*transport.NodeTLS, error) {
	id, err := d.Load()
	if err != nil {
		return nil, err
	}
	if err := d.finishKeyPair(); err != nil {
		return nil, err
	}
	m, err := d.Material()
	if err != nil {
		return nil, err
	}
	return transport.NewNodeTLS(m.Cert, m.Key, m.CA, id.Incarnation)
}

// Material reads the node's certificate, its private key and all trusted CA certificates. It does not read the CA's
// key.
func (d Dir) Material() (m Material, err error) {
	m.Cert, m.Key, err = readPair(d.CertFile(), d.KeyFile())
	if err != nil {
		return m, fmt.Errorf("could not load certificates: %w", err)
	}
	m.CA, err = d.TrustedCAs()
	return m, err
}

// TrustedCAs returns the certificates of all currently trusted CAs as a PEM bundle, beginning with the signing CA.
func (d Dir) TrustedCAs() ([]byte, error) {
	bundle, err := readFile(d.CAFile())
	if err != nil {
		return nil, fmt.Errorf("could not load CA: %w", err)
	}
	for _, path := range []string{d.NextCAFile(), d.OldCAFile()} {
		more, err := readFile(path)
		if ignoreMissing(err) != nil {
			return nil, fmt.Errorf("could not load CA: %w", err)
		}
		bundle = append(bundle, more...)
	}
	return bundle, nil
}

// CA loads the cluster's CA with its key.
func (d Dir) CA() (*pki.CA, error) {
	if err := d.finishAdvance(); err != nil {
		return nil, err
	}
	return loadCA(d.CAFile(), d.CAKeyFile())
}

// CAs loads every trusted CA with its private key, beginning with the signing CA.
func (d Dir) CAs() ([]*pki.CA, error) {
	ca, err := d.CA()
	if err != nil {
		return nil, err
	}
	out := []*pki.CA{ca}
	old, err := d.OldCA()
	if err != nil {
		return nil, err
	}
	for _, f := range [][2]string{{d.NextCAFile(), d.NextCAKeyFile()}, {d.OldCAFile(), d.OldCAKeyFile()}} {
		if f[0] == d.OldCAFile() && old == "" {
			continue
		}
		more, err := loadCA(f[0], f[1])
		switch {
		case err == nil:
			out = append(out, more)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return out, nil
}

func loadCA(certFile, keyFile string) (*pki.CA, error) {
	cert, key, err := readPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("could not load CA: %w", err)
	}
	return pki.LoadCA(cert, key)
}

// readPair reads a certificate and its key. It returns neither unless it can read both.
func readPair(certFile, keyFile string) (cert, key []byte, err error) {
	cert, err = readFile(certFile)
	if err != nil {
		return nil, nil, err
	}
	key, err = readFile(keyFile)
	if err != nil {
		return nil, nil, err
	}
	return cert, key, nil
}

// CAFingerprint returns the fingerprint of the signing CA's certificate, which join tokens contain.
func (d Dir) CAFingerprint() (string, error) { return readFingerprint(d.CAFile()) }

// ExtendCA replaces the signing CA's certificate by one that expires later. It keeps the other CAs in the same file.
func (d Dir) ExtendCA() (*pki.CA, error) {
	ca, err := d.CA()
	if err != nil {
		return nil, err
	}
	extended, err := ca.Extend()
	if err != nil {
		return nil, err
	}
	bundle, err := readFile(d.CAFile())
	if err == nil {
		_, others := pem.Decode(bundle)
		err = writeFile(d.CAFile(), append(extended.CertPEM(), others...))
	}
	return extended, wrap("could not save the CA's extended certificate", err)
}
