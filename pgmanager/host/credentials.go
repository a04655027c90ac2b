package host

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Credentials writes PostgreSQL's TLS files and the credentials with which the local standby logs in to its upstream.
// Each epoch has its own credential files, so that deleting them stops the standby from following that epoch's primary.
type Credentials struct {
	Host     *Host
	State    *StateStore
	Sessions *Sessions
}

// WriteCredential writes the files with which the local standby logs in to the primary of an epoch: a password file, a
// client certificate, or both. It returns the path of the password file. It returns ErrPromised if the node has already
// agreed, like in a Raft vote, to follow only the primaries of higher epochs.
func (c *Credentials) WriteCredential(epoch fsm.Epoch, security pgformat.Security) (string, error) {
	c.State.writeMu.Lock() // A concurrent promise of a higher epoch must find this file and delete it.
	defer c.State.writeMu.Unlock()
	l, err := c.State.Read()
	if err != nil {
		return "", err
	}
	if epoch.Less(l.Promise) {
		return "", fmt.Errorf("cannot write the credential for replicating from an outdated primary (lease epoch "+
			"%s): %w: %s",
			epoch, ErrPromised, l.Promise)
	}
	if err := c.Host.MakeRunDirs(); err != nil {
		return "", err
	}
	path := filepath.Join(c.Host.PassDir(), epoch.Suffix())
	if c.Host.UsesCertificates(security) {
		if err := c.copyReplicationKeyPair(path); err != nil {
			return "", err
		}
	}
	if c.Host.UsesCertificates(security) && !security.AllowsPasswords() {
		return path, RemoveRunFile(path)
	}
	_, err = c.Host.UpdateRunFile(path,
		[]byte(pgformat.PassfileLine(c.Host.ReplicationUser, c.Sessions.Passwords().Replication)), PostgresOwned)
	return path, err
}

// DropCredentialsBelow durably removes the password files and client certificates with which the standby logs in to the
// primaries of epochs below the given epoch. A walreceiver that starts later cannot log in to those primaries, even
// after a restart.
func (c *Credentials) DropCredentialsBelow(epoch fsm.Epoch) (err error) {
	defer errutil.WrapResult(&err, "could not remove replication credentials older than epoch %s", epoch)
	c.State.writeMu.Lock()
	defer c.State.writeMu.Unlock()
	dir := c.Host.PassDir()
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errutil.IgnoreNotExist(err)
	}
	for _, f := range entries {
		name := strings.TrimSuffix(strings.TrimSuffix(f.Name(), keySuffix), certSuffix)
		if fileEpoch, ok := parseEpochSuffix(name); ok && fileEpoch.Less(epoch) {
			if err := RemoveRunFile(filepath.Join(dir, f.Name())); err != nil {
				return err
			}
		}
	}
	return osuser.WithOwnRights(func() error { return durable.SyncDir(dir) })
}

// parseEpochSuffix parses the epoch in a file name, such as "e1_7" for epoch 1.7.
func parseEpochSuffix(name string) (e fsm.Epoch, ok bool) {
	n, _ := fmt.Sscanf(name, "e%d_%d", &e.Inc, &e.N)
	return e, n == 2 && name == e.Suffix()
}

// TLSFiles holds the certificates and keys of PostgreSQL's connections in PEM format. CRL may be empty.
type TLSFiles struct {
	CA, CRL                         []byte
	ClientCA                        []byte // CA with name constraints; installed only with Config.ForeignCA
	ServerCert, ServerKey           []byte
	SuperuserCert, SuperuserKey     []byte // issued to Config.Superuser
	ReplicationCert, ReplicationKey []byte // issued to Config.ReplicationUser
}

const certSuffix, keySuffix = ".crt", ".key"

func (c Config) tlsDir() string { return filepath.Join(c.RunDir, "tls") }

// TLSFilePaths returns the paths of the installed certificates and keys. The files exist only if Config.TLS is set.
func (c Config) TLSFilePaths() *pgformat.TLS {
	dir := c.tlsDir() + "/"
	t := &pgformat.TLS{
		Server: keyPairAt(dir + "server"), Superuser: keyPairAt(dir + "superuser"),
		Replication: keyPairAt(dir + "replication"), CAFile: dir + "ca.crt", CRLFile: dir + "ca.crl",
		IgnoresCRL: c.ForeignCA && !c.ForeignCRL,
	}
	if c.ForeignCA {
		t.ClientCAFile = dir + "client-ca.crt"
	}
	if c.ForeignCRL {
		t.OutgoingCRLFile = t.CRLFile
	}
	return t
}

// SuperuserTLSOptions returns the libpq TLS options for the superuser's connections to other nodes.
func (c Config) SuperuserTLSOptions() pgformat.Conninfo {
	if !c.TLS {
		return pgformat.Conninfo{"sslmode": "prefer"}
	}
	return c.TLSFilePaths().ClientConninfo(c.TLSFilePaths().Superuser)
}

// UsesCertificates reports whether this node logs in to other nodes with a client certificate in security mode s.
func (c Config) UsesCertificates(s pgformat.Security) bool { return c.TLS && s.UsesCertificates() }

// InstallTLS writes the certificates and keys, readable only by PostgreSQL's OS account, and reports whether any file
// has changed. New outgoing connections use the files immediately, but a running server needs a reload. The standby
// keeps a separate copy of its replication client certificate for each epoch, and these copies are updated too.
func (c *Credentials) InstallTLS(f TLSFiles) (changed bool, err error) {
	c.State.writeMu.Lock() // The lock prevents rewriting a credential that DropCredentialsBelow is deleting.
	defer c.State.writeMu.Unlock()
	if err := c.Host.MakeRunDirs(); err != nil {
		return false, err
	}
	defer errutil.WrapResult(&err, "could not install the TLS certificates")
	for _, x := range f.withPaths(c.Host.TLSFilePaths()) {
		one, err := c.Host.UpdateRunFile(x.path, *x.pem, PostgresOwned)
		if err != nil {
			return changed, err
		}
		changed = changed || one
	}
	if changed {
		c.Host.tlsChanges.Notify()
	}
	return changed, c.refreshCredentials()
}

// NextTLSChange returns a channel that is closed when InstallTLS next changes a file.
func (h *Host) NextTLSChange() <-chan struct{} { return h.tlsChanges.Next() }

// DeleteLogins deletes the keys and password files with which this node logs in to other servers.
func (c *Credentials) DeleteLogins() error {
	paths := c.Host.TLSFilePaths()
	return errors.Join(RemoveRunFile(paths.Superuser.Key), RemoveRunFile(paths.Replication.Key),
		c.DropCredentialsBelow(fsm.Epoch{Inc: math.MaxUint64}))
}

// refreshCredentials updates the per-epoch copies of the standby's replication client certificate after the certificate
// was renewed.
func (c *Credentials) refreshCredentials() error {
	entries, err := os.ReadDir(c.Host.PassDir())
	for _, e := range entries {
		name, isCert := strings.CutSuffix(e.Name(), certSuffix)
		if _, isEpoch := parseEpochSuffix(name); isCert && isEpoch && err == nil {
			err = c.copyReplicationKeyPair(filepath.Join(c.Host.PassDir(), name))
		}
	}
	return err
}

// ReadTLS returns the installed certificates and keys. Missing files are not an error.
func (c *Credentials) ReadTLS() (f TLSFiles, err error) {
	for _, x := range f.withPaths(c.Host.TLSFilePaths()) {
		*x.pem, err = c.Host.ReadConfFile(x.path)
		if errutil.IgnoreNotExist(err) != nil {
			return f, fmt.Errorf("could not read the installed certificates: %w", err)
		}
	}
	return f, nil
}

// tlsFile pairs a field of TLSFiles with the path of its file.
type tlsFile struct {
	path string
	pem  *[]byte
}

// withPaths pairs each field with its path, in the order in which the files are written: the CA first, and each key
// before its certificate. A concurrent reader may find a key and a certificate that do not match, and then retries.
func (f *TLSFiles) withPaths(t *pgformat.TLS) []tlsFile {
	return slices.DeleteFunc([]tlsFile{
		{t.CAFile, &f.CA},
		{t.ClientCAFile, &f.ClientCA},
		{t.CRLFile, &f.CRL},
		{t.Server.Key, &f.ServerKey},
		{t.Server.Cert, &f.ServerCert},
		{t.Superuser.Key, &f.SuperuserKey},
		{t.Superuser.Cert, &f.SuperuserCert},
		{t.Replication.Key, &f.ReplicationKey},
		{t.Replication.Cert, &f.ReplicationCert},
	}, func(x tlsFile) bool { return x.path == "" })
}

// keyPairAt returns the paths of a certificate and its key: base+".crt" and base+".key".
func keyPairAt(base string) pgformat.KeyPair {
	return pgformat.KeyPair{Cert: base + certSuffix, Key: base + keySuffix}
}

// copyReplicationKeyPair copies the replication certificate and its key next to the password file of an epoch.
func (c *Credentials) copyReplicationKeyPair(passFile string) error {
	from, to := c.Host.TLSFilePaths().Replication, keyPairAt(passFile)
	for _, f := range []struct{ from, to string }{{from.Key, to.Key}, {from.Cert, to.Cert}} {
		b, err := c.Host.ReadConfFile(f.from)
		if err != nil {
			return fmt.Errorf("could not read the replication certificate: %w", err)
		}
		if _, err := c.Host.UpdateRunFile(f.to, b, PostgresOwned); err != nil {
			return err
		}
	}
	return nil
}
