package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/durable"
	"matriarch/pgmanager/pgconf"
)

// Credentials writes the TLS files and the replication credential of each epoch.
type Credentials struct {
	host     *Host
	state    *StateStore
	sessions *Sessions
}

// NewCredentials returns the Credentials of a server. A server must have only one.
func NewCredentials(h *Host, state *StateStore, sessions *Sessions) *Credentials {
	return &Credentials{host: h, state: state, sessions: sessions}
}

// WriteCredential writes the replication credential of an epoch, as a password, a certificate or both. It returns the
// path for Upstream.PassFile, or ErrPromised if the epoch is below the promise.
func (c *Credentials) WriteCredential(e fsm.Epoch, how pgconf.Security) (string, error) {
	c.state.writeMu.Lock() // A concurrent promise must see this file.
	defer c.state.writeMu.Unlock()
	l, err := c.state.Read()
	if err != nil {
		return "", err
	}
	if e.Less(l.Promise) {
		return "", fmt.Errorf("write the credential of epoch %s: %w: %s", e, ErrPromised, l.Promise)
	}
	if err := c.host.MakeRunDirs(); err != nil {
		return "", err
	}
	path := filepath.Join(c.host.PassDir(), e.Suffix())
	if c.host.UsesCertificates(how) {
		if err := c.copyPair(c.host.TLSFilePaths().Replication, epochPair(path)); err != nil {
			return "", err
		}
	}
	if c.host.UsesCertificates(how) && !how.PasswordLinks() {
		return path, RemoveRunFile(path)
	}
	_, err = c.host.UpdateRunFile(path,
		[]byte(pgconf.PassfileLine(c.host.ReplicationUser, c.sessions.Passwords().Replication)), PostgresOwned)
	return path, err
}

// DropCredentialsBelow durably removes the credentials of all epochs below e. No walreceiver that starts later can log
// in for those epochs, even after a restart.
func (c *Credentials) DropCredentialsBelow(e fsm.Epoch) error {
	c.state.writeMu.Lock()
	defer c.state.writeMu.Unlock()
	entries, err := os.ReadDir(c.host.PassDir())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("drop credentials below epoch %s: %w", e, err)
	}
	for _, f := range entries {
		var of fsm.Epoch
		name := strings.TrimSuffix(strings.TrimSuffix(f.Name(), keySuffix), certSuffix)
		n, _ := fmt.Sscanf(name, "e%d_%d", &of.Inc, &of.N)
		if n != 2 || name != of.Suffix() || !of.Less(e) {
			continue
		}
		if err := RemoveRunFile(filepath.Join(c.host.PassDir(), f.Name())); err != nil {
			return fmt.Errorf("drop credentials below epoch %s: %w", e, err)
		}
	}
	return account.Own(func() error { return durable.SyncDir(c.host.PassDir()) })
}

// TLSFiles holds the certificates and keys of PostgreSQL's connections in PEM format. CRL may be empty.
type TLSFiles struct {
	CA, CRL                         []byte
	ServerCert, ServerKey           []byte
	SuperuserCert, SuperuserKey     []byte // names Config.Superuser
	ReplicationCert, ReplicationKey []byte // names Config.ReplicationUser
}

const certSuffix, keySuffix = ".crt", ".key"

func (c Config) tlsDir() string { return filepath.Join(c.RunDir, "tls") }

// TLSFilePaths returns the paths of the files that InstallTLS writes. They exist only with Config.TLS.
func (c Config) TLSFilePaths() *pgconf.TLS {
	pair := func(name string) pgconf.KeyPair {
		return pgconf.KeyPair{Cert: filepath.Join(c.tlsDir(), name+certSuffix), Key: filepath.Join(c.tlsDir(), name+keySuffix)}
	}
	t := &pgconf.TLS{
		Server: pair("server"), Superuser: pair("superuser"), Replication: pair("replication"),
		CAFile: filepath.Join(c.tlsDir(), "ca.crt"),
	}
	if !c.ForeignCA { // With a revocation list, OpenSSL would reject every CA that has none.
		t.CRLFile = filepath.Join(c.tlsDir(), "ca.crl")
	}
	return t
}

// SuperuserLink returns the TLS options of the superuser's connections between nodes.
func (c Config) SuperuserLink() pgconf.Conninfo {
	if !c.TLS {
		return pgconf.Conninfo{"sslmode": "prefer"}
	}
	return c.TLSFilePaths().Link(c.TLSFilePaths().Superuser)
}

// UsesCertificates reports whether this node authenticates links of the given security by certificate.
func (c Config) UsesCertificates(s pgconf.Security) bool { return c.TLS && s.Certificates() }

// InstallTLS writes the certificates, which only PostgreSQL's account can read, and reports whether any has changed.
// New outgoing connections use them at once, but a running server needs a reload. The credentials of the current epochs
// get the new certificate too.
func (c *Credentials) InstallTLS(f TLSFiles) (changed bool, err error) {
	c.state.writeMu.Lock() // This must not restore a credential that a concurrent promise deletes.
	defer c.state.writeMu.Unlock()
	if err := c.host.MakeRunDirs(); err != nil {
		return false, fmt.Errorf("install certificates: %w", err)
	}
	t := c.host.TLSFilePaths()
	for _, x := range []struct {
		path string
		pem  []byte
	}{
		// The CA comes first, and a key before its certificate. A concurrent reader finds a mismatch and retries.
		{t.CAFile, f.CA},
		{t.CRLFile, f.CRL},
		{t.Server.Key, f.ServerKey},
		{t.Server.Cert, f.ServerCert},
		{t.Superuser.Key, f.SuperuserKey},
		{t.Superuser.Cert, f.SuperuserCert},
		{t.Replication.Key, f.ReplicationKey},
		{t.Replication.Cert, f.ReplicationCert},
	} {
		if x.path == "" {
			continue
		}
		one, err := c.host.UpdateRunFile(x.path, x.pem, PostgresOwned)
		if err != nil {
			return changed, fmt.Errorf("install certificates: %w", err)
		}
		changed = changed || one
	}
	return changed, c.refreshCredentials()
}

// refreshCredentials gives the new certificate to the epochs that have one.
func (c *Credentials) refreshCredentials() error {
	entries, err := os.ReadDir(c.host.PassDir())
	if err != nil {
		return fmt.Errorf("install certificates: %w", err)
	}
	for _, e := range entries {
		var of fsm.Epoch
		if n, _ := fmt.Sscanf(e.Name(), "e%d_%d", &of.Inc, &of.N); n != 2 || e.Name() != of.Suffix()+certSuffix {
			continue
		}
		if err := c.copyPair(c.host.TLSFilePaths().Replication,
			epochPair(filepath.Join(c.host.PassDir(), of.Suffix()))); err != nil {
			return fmt.Errorf("install certificates: %w", err)
		}
	}
	return nil
}

// ReadTLS returns the installed certificates and keys. Missing files are not an error.
func (c *Credentials) ReadTLS() (f TLSFiles, err error) {
	t := c.host.TLSFilePaths()
	for path, into := range map[string]*[]byte{
		t.CAFile: &f.CA, t.CRLFile: &f.CRL, t.Server.Key: &f.ServerKey, t.Server.Cert: &f.ServerCert,
		t.Superuser.Key:  &f.SuperuserKey,
		t.Superuser.Cert: &f.SuperuserCert, t.Replication.Key: &f.ReplicationKey,
		t.Replication.Cert: &f.ReplicationCert,
	} {
		if path == "" {
			continue
		}
		if *into, err = c.host.Account.ReadFile(path, MaxConfSize); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return f, fmt.Errorf("read the installed certificates: %w", err)
		}
	}
	return f, nil
}

// epochPair returns the paths of the certificate and key that belong to the password file of an epoch.
func epochPair(passFile string) pgconf.KeyPair {
	return pgconf.KeyPair{Cert: passFile + certSuffix, Key: passFile + keySuffix}
}

func (c *Credentials) copyPair(from, to pgconf.KeyPair) error {
	for _, f := range []struct{ from, to string }{{from.Key, to.Key}, {from.Cert, to.Cert}} {
		b, err := c.host.Account.ReadFile(f.from, MaxConfSize)
		if err != nil {
			return fmt.Errorf("read the replication certificate: %w", err)
		}
		if _, err := c.host.UpdateRunFile(f.to, b, PostgresOwned); err != nil {
			return err
		}
	}
	return nil
}

// TLSPaths names the files that InstallTLS writes.
func (h *Host) TLSPaths() pgconf.TLS { return *h.TLSFilePaths() }
