package host

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/durable"
	"matriarch/pgmanager/internal/errutil"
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
		if err := c.copyReplicationPair(path); err != nil {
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
func (c *Credentials) DropCredentialsBelow(e fsm.Epoch) (err error) {
	defer errutil.WrapResult(&err, "drop credentials below epoch %s", e)
	c.state.writeMu.Lock()
	defer c.state.writeMu.Unlock()
	dir := c.host.PassDir()
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errutil.IgnoreNotExist(err)
	}
	for _, f := range entries {
		name := strings.TrimSuffix(strings.TrimSuffix(f.Name(), keySuffix), certSuffix)
		if of, ok := parseEpochSuffix(name); ok && of.Less(e) {
			if err := RemoveRunFile(filepath.Join(dir, f.Name())); err != nil {
				return err
			}
		}
	}
	return account.Own(func() error { return durable.SyncDir(dir) })
}

// parseEpochSuffix is the inverse of fsm.Epoch.Suffix.
func parseEpochSuffix(name string) (e fsm.Epoch, ok bool) {
	n, _ := fmt.Sscanf(name, "e%d_%d", &e.Inc, &e.N)
	return e, n == 2 && name == e.Suffix()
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
	dir := c.tlsDir() + "/"
	t := &pgconf.TLS{
		Server: keyPairAt(dir + "server"), Superuser: keyPairAt(dir + "superuser"),
		Replication: keyPairAt(dir + "replication"), CAFile: dir + "ca.crt",
	}
	if !c.ForeignCA { // With a revocation list, OpenSSL would reject every CA that has none.
		t.CRLFile = dir + "ca.crl"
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
	defer errutil.WrapResult(&err, "install certificates")
	c.state.writeMu.Lock() // This must not restore a credential that a concurrent promise deletes.
	defer c.state.writeMu.Unlock()
	if err := c.host.MakeRunDirs(); err != nil {
		return false, err
	}
	for _, x := range f.at(c.host.TLSFilePaths()) {
		one, err := c.host.UpdateRunFile(x.path, *x.pem, PostgresOwned)
		if err != nil {
			return changed, err
		}
		changed = changed || one
	}
	return changed, c.refreshCredentials()
}

// refreshCredentials gives the new certificate to the epochs that have one.
func (c *Credentials) refreshCredentials() error {
	entries, err := os.ReadDir(c.host.PassDir())
	for _, e := range entries {
		name, isCert := strings.CutSuffix(e.Name(), certSuffix)
		if _, isEpoch := parseEpochSuffix(name); isCert && isEpoch && err == nil {
			err = c.copyReplicationPair(filepath.Join(c.host.PassDir(), name))
		}
	}
	return err
}

// ReadTLS returns the installed certificates and keys. Missing files are not an error.
func (c *Credentials) ReadTLS() (f TLSFiles, err error) {
	for _, x := range f.at(c.host.TLSFilePaths()) {
		if *x.pem, err = c.host.ReadConfFile(x.path); errutil.IgnoreNotExist(err) != nil {
			return f, fmt.Errorf("read the installed certificates: %w", err)
		}
	}
	return f, nil
}

// tlsFile is the path of one field of TLSFiles.
type tlsFile struct {
	path string
	pem  *[]byte
}

// at lists the files in the order in which they are written: the CA first, and a key before its certificate. A
// concurrent reader finds a mismatch and retries.
func (f *TLSFiles) at(t *pgconf.TLS) []tlsFile {
	return slices.DeleteFunc([]tlsFile{
		{t.CAFile, &f.CA},
		{t.CRLFile, &f.CRL},
		{t.Server.Key, &f.ServerKey},
		{t.Server.Cert, &f.ServerCert},
		{t.Superuser.Key, &f.SuperuserKey},
		{t.Superuser.Cert, &f.SuperuserCert},
		{t.Replication.Key, &f.ReplicationKey},
		{t.Replication.Cert, &f.ReplicationCert},
	}, func(x tlsFile) bool { return x.path == "" })
}

// keyPairAt returns the paths of a certificate and its key, given their path without a suffix. Those of an epoch lie
// beside its password file.
func keyPairAt(base string) pgconf.KeyPair {
	return pgconf.KeyPair{Cert: base + certSuffix, Key: base + keySuffix}
}

// copyReplicationPair copies the replication certificate and its key beside the password file of an epoch.
func (c *Credentials) copyReplicationPair(passFile string) error {
	from, to := c.host.TLSFilePaths().Replication, keyPairAt(passFile)
	for _, f := range []struct{ from, to string }{{from.Key, to.Key}, {from.Cert, to.Cert}} {
		b, err := c.host.ReadConfFile(f.from)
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
