package identity

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"

	"matriarch/transport"
	"matriarch/transport/pki"
)

// CertFile is the node's certificate.
func (d Dir) CertFile() string { return d.path("tls/node.crt") }

// KeyFile is the node's private key.
func (d Dir) KeyFile() string { return d.path("tls/node.key") }

// CAFile is the certificate of the cluster's CA, first, and of those that are trusted beside it while it is replaced.
func (d Dir) CAFile() string { return d.path("tls/ca.crt") }

// CAKeyFile is the cluster's CA key: every node has it, so that any leader can sign.
func (d Dir) CAKeyFile() string { return d.path("tls/ca.key") }

// NextCAFile is the certificate of the CA that will take over: trusted already, signing nothing yet. It is there during
// a rotation only.
func (d Dir) NextCAFile() string { return d.path("tls/next.crt") }

// NextCAKeyFile is the key of NextCAFile.
func (d Dir) NextCAKeyFile() string { return d.path("tls/next.key") }

// OldCAFile is the certificate of the CA that was replaced, as long as it is trusted.
func (d Dir) OldCAFile() string { return d.path("tls/old.crt") }

// OldCAKeyFile is the key of OldCAFile, which still signs its revocation list.
func (d Dir) OldCAKeyFile() string { return d.path("tls/old.key") }

func (d Dir) tlsDir() string { return d.path("tls") }

func (d Dir) pendingFile() string { return d.path("tls/renewed.pem") }

// Material is a node's certificate and keys, in PEM. CAKey may be empty.
type Material struct {
	Cert, Key, CA, CAKey []byte
}

// SaveMaterial writes certificate and keys.
func (d Dir) SaveMaterial(m Material) error {
	if err := privateDir(d.tlsDir()); err != nil {
		return fmt.Errorf("save certificates: %w", err)
	}
	return wrap("save certificates", writePEMFiles([]pemFile{
		{d.CAFile(), m.CA}, {d.CAKeyFile(), m.CAKey}, {d.KeyFile(), m.Key}, {d.CertFile(), m.Cert},
	}))
}

// SavePair replaces the node's certificate and key. A power cut in between leaves a pair that does not fit: see TLS.
func (d Dir) SavePair(cert, key []byte) error {
	if err := writeFile(d.pendingFile(), append(bytes.Clone(cert), key...)); err != nil {
		return fmt.Errorf("save certificate: %w", err)
	}
	if err := d.SaveMaterial(Material{Cert: cert, Key: key}); err != nil {
		return err
	}
	return wrap("save certificate", remove(d.pendingFile()))
}

// finishPair ends a SavePair that was cut off.
func (d Dir) finishPair() error {
	both, err := readFile(d.pendingFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("finish the renewal of the certificate: %w", err)
	}
	at := bytes.Index(both, []byte("-----BEGIN PRIVATE KEY-----"))
	if at < 0 {
		return fmt.Errorf("finish the renewal of the certificate: %s is damaged: remove it", d.pendingFile())
	}
	return d.SavePair(both[:at], both[at:])
}

// TLS loads the node's identity for handshakes in the incarnation that Load tells.
func (d Dir) TLS() (*transport.NodeTLS, error) {
	id, err := d.Load()
	if err != nil {
		return nil, err
	}
	if err := d.finishPair(); err != nil {
		return nil, err
	}
	m, err := d.Material()
	if err != nil {
		return nil, err
	}
	return transport.NewNodeTLS(m.Cert, m.Key, m.CA, id.Incarnation)
}

// Material loads certificate, key and all CAs that are trusted now, without the CA's key.
func (d Dir) Material() (m Material, err error) {
	if m.Cert, m.Key, err = readPair(d.CertFile(), d.KeyFile()); err != nil {
		return m, fmt.Errorf("load certificates: %w", err)
	}
	m.CA, err = d.Trusted()
	return m, err
}

// Trusted is the bundle of all CAs that are trusted now, the one that signs first.
func (d Dir) Trusted() ([]byte, error) {
	bundle, err := readFile(d.CAFile())
	if err != nil {
		return nil, fmt.Errorf("load CA: %w", err)
	}
	for _, path := range []string{d.NextCAFile(), d.OldCAFile()} {
		more, err := readFile(path)
		if ignoreMissing(err) != nil {
			return nil, fmt.Errorf("load CA: %w", err)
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

// CAs loads every trusted CA with its key, the one that signs first.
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
		return nil, fmt.Errorf("load CA: %w", err)
	}
	return pki.LoadCA(cert, key)
}

// readPair reads a certificate and its key. It returns neither unless it can read both.
func readPair(certFile, keyFile string) (cert, key []byte, err error) {
	if cert, err = readFile(certFile); err != nil {
		return nil, nil, err
	}
	if key, err = readFile(keyFile); err != nil {
		return nil, nil, err
	}
	return cert, key, nil
}

// CAFingerprint is the fingerprint that join tokens carry.
func (d Dir) CAFingerprint() (string, error) {
	cert, err := readFile(d.CAFile())
	if err != nil {
		return "", fmt.Errorf("read CA certificate: %w", err)
	}
	return pki.Fingerprint(cert)
}
