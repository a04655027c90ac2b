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
	Host     *Host
	State    *StateStore
	Sessions *Sessions
}

// WriteCredential writes the replication credential of an epoch, as a password, a certificate or both. It returns the
// path for Upstream.PassFile, or ErrPromised if the epoch is below the promise.
func (c *Credentials) WriteCredential(e fsm.Epoch, how pgconf.Security) (string, error) {
	c.State.writeMu.Lock() // A concurrent promise must see this file.
	defer c.State.writeMu.Unlock()
	l, err := c.State.Read()
	if err != nil {
		return "", err
	}
	if e.Less(l.Promise) {
		return "", fmt.Errorf("write the credential of epoch %s: %w: %s", e, ErrPromised, l.Promise)
	}
	if err := c.Host.MakeRunDirs(); err != nil {
		return "", err
	}
	path := filepath.Join(c.Host.PassDir(), e.Suffix())
	if c.Host.UsesCertificates(how) {
		if err := c.copyReplicationPair(path); err != nil {
			return "", err
		}
	}
	if c.Host.UsesCertificates(how) && !how.AllowsPasswords() {
		return path, RemoveRunFile(path)
	}
	_, err = c.Host.UpdateRunFile(path,
		[]byte(pgconf.PassfileLine(c.Host.ReplicationUser, c.Sessions.Passwords().Replication)), PostgresOwned)
	return path, err
}

// DropCredentialsBelow durably removes the credentials of all epochs below e. No walreceiver that starts later can log
// in for those epochs, even after a restart.
func (c *Credentials) DropCredentialsBelow(e fsm.Epoch) (err error) {
	defer errutil.WrapResult(&err, "drop credentials below epoch %s", e)
	c.State.writeMu.Lock()
	defer c.State.writeMu.Unlock()
	dir := c.Host.PassDir()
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
	return account.WithOwnRights(func() error { return durable.SyncDir(dir) })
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
	return c.TLSFilePaths().ClientConninfo(c.TLSFilePaths().Superuser)
}

// UsesCertificates reports whether this node authenticates links of the given security by certificate.
func (c Config) UsesCertificates(s pgconf.Security) bool { return c.TLS && s.UsesCertificates() }

// InstallTLS writes the certificates, which only PostgreSQL's account can read, and reports whether any has changed.
// New outgoing connections use them at once, but a running server needs a reload. The credentials of the current epochs
// get the new certificate too.
func (c *Credentials) InstallTLS(f TLSFiles) (changed bool, err error) {
	defer errutil.WrapResult(&err, "install certificates")
	c.State.writeMu.Lock() // This must not restore a credential that a concurrent promise deletes.
	defer c.State.writeMu.Unlock()
	if err := c.Host.MakeRunDirs(); err != nil {
		return false, err
	}
	for _, x := range f.at(c.Host.TLSFilePaths()) {
		one, err := c.Host.UpdateRunFile(x.path, *x.pem, PostgresOwned)
		if err != nil {
			return changed, err
		}
		changed = changed || one
	}
	return changed, c.refreshCredentials()
}

// refreshCredentials gives the new certificate to the epochs that have one.
func (c *Credentials) refreshCredentials() error {
	entries, err := os.ReadDir(c.Host.PassDir())
	for _, e := range entries {
		name, isCert := strings.CutSuffix(e.Name(), certSuffix)
		if _, isEpoch := parseEpochSuffix(name); isCert && isEpoch && err == nil {
			err = c.copyReplicationPair(filepath.Join(c.Host.PassDir(), name))
		}
	}
	return err
}

// ReadTLS returns the installed certificates and keys. Missing files are not an error.
func (c *Credentials) ReadTLS() (f TLSFiles, err error) {
	for _, x := range f.at(c.Host.TLSFilePaths()) {
		if *x.pem, err = c.Host.ReadConfFile(x.path); errutil.IgnoreNotExist(err) != nil {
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
	from, to := c.Host.TLSFilePaths().Replication, keyPairAt(passFile)
	for _, f := range []struct{ from, to string }{{from.Key, to.Key}, {from.Cert, to.Cert}} {
		b, err := c.Host.ReadConfFile(f.from)
		if err != nil {
			return fmt.Errorf("read the replication certificate: %w", err)
		}
		if _, err := c.Host.UpdateRunFile(f.to, b, PostgresOwned); err != nil {
			return err
		}
	}
	return nil
}
