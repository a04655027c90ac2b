package host

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Config describes the PostgreSQL server of one node. All paths are absolute.
type Config struct {
	BinDir              string            // empty means the distribution's usual directories
	DataDir             string            // PGDATA
	ConfigFile          string            // postgresql.conf; empty means inside DataDir
	RunDir              string            // for files that outlive PGDATA; only root may be able to change it
	SocketDir           string            // the directory of the Unix socket
	Address             string            // the address at which other nodes reach the server
	Port                int               // TCP port
	ListenAddresses     string            // as in listen_addresses; empty means Address
	User                string            // the OS user; see AccountFor for the default
	Superuser           string            // the role that Matriarch and Citus log in as
	ReplicationUser     string            // role of the standbys
	SuperuserPassword   string            //nolint:gosec // a field, not a secret
	ReplicationPassword string            //nolint:gosec // a field, not a secret
	Name                string            // cluster_name
	Parameters          map[string]string // the user's settings
	HBA                 []string          // the user's pg_hba.conf lines; empty admits clients with a password
	Citus               bool
	TLS                 bool           // InstallTLS provides the certificates; otherwise the user configures ssl
	ForeignCA           bool           // a second CA is trusted, for which there is no revocation list
	ServerLogFile       string         // PostgreSQL's stderr
	SetAsideLimit       int            // data directories kept aside; 0 means no limit
	SystemID            string         // expected system identifier; empty means not known yet
	Conditions          fsm.Conditions // of the node's own configuration; Observe reports them with those of the server
	// WALClient is the shell command by which PostgreSQL passes WAL requests to the agent. If it is empty, PostgreSQL
	// runs the operator's archive_command and restore_command itself.
	WALClient string

	WALDir        string            // the location of pg_wal in new data directories; empty keeps the old one
	TablespaceMap map[string]string // maps a tablespace's location to its location in new data directories

	// IsValueVisible reports whether an Observation may quote a parameter's value. If it is nil, none is quoted.
	IsValueVisible func(parameter string) bool
}

// Validate returns all errors in the paths, the address and the roles.
func (c Config) Validate() error {
	var errs []error
	for _, p := range []struct{ key, path string }{
		{"data_dir", c.DataDir}, {"run_dir", c.RunDir}, {"socket_dir", c.SocketDir}, {"log_file", c.ServerLogFile},
	} {
		if !filepath.IsAbs(p.path) {
			errs = append(errs, fmt.Errorf("%s %q: want an absolute path", p.key, p.path))
		}
	}
	if rel, err := filepath.Rel(c.DataDir, c.RunDir); err == nil && filepath.IsLocal(rel) {
		errs = append(errs, fmt.Errorf("run_dir %s lies inside data_dir, where a clone would replace it: "+
			"choose another directory", c.RunDir))
	}
	if c.Port < 1 || c.Port > 65535 {
		errs = append(errs, fmt.Errorf("port %d: want 1 to 65535", c.Port))
	}
	if n := len(fmt.Sprintf("%s/.s.PGSQL.%d", c.SocketDir, c.Port)); n > maxSocketPath {
		errs = append(errs, fmt.Errorf("socket_dir %s: the socket's path has %d bytes, %d are possible: "+
			"choose a shorter one", c.SocketDir, n, maxSocketPath))
	}
	if c.Address == "" || c.Superuser == "" || c.ReplicationUser == "" || c.SuperuserPassword == "" ||
		c.ReplicationPassword == "" {
		errs = append(errs, errors.New("host, both roles and both passwords are needed"))
	}
	if c.Superuser == c.ReplicationUser {
		errs = append(errs, fmt.Errorf("superuser and replication user are both %q: they need to differ", c.Superuser))
	}
	return errors.Join(errs...)
}

// DataPath returns the path of a file in the data directory.
func (c Config) DataPath(names ...string) string {
	return filepath.Join(c.DataDir, filepath.Join(names...))
}

// WALPath returns the path of a file in pg_wal.
func (c Config) WALPath(names ...string) string {
	return c.DataPath(WALDirName, filepath.Join(names...))
}

// WALDirName is the name of the WAL directory in a data directory.
const WALDirName = "pg_wal"

// AutoConfName is the name of the file that ALTER SYSTEM writes.
const AutoConfName = "postgresql.auto.conf"

// maxSocketPath is the longest path of a Unix socket on Linux.
const maxSocketPath = 107

// ManagedFile returns the path of the settings that Matriarch generates.
func (c Config) ManagedFile() string { return filepath.Join(c.RunDir, "managed.conf") }

// HBAFile returns the path of the generated pg_hba.conf.
func (c Config) HBAFile() string { return filepath.Join(c.RunDir, "hba.conf") }

// IdentFile returns the path of the generated pg_ident.conf.
func (c Config) IdentFile() string { return filepath.Join(c.RunDir, "ident.conf") }

// PassDir returns the directory of the password files and of the credentials of each epoch.
func (c Config) PassDir() string { return filepath.Join(c.RunDir, "pass") }

// SetAsideWALDir returns the directory in which WAL is kept before a rewind discards it.
func (c Config) SetAsideWALDir() string { return filepath.Join(c.RunDir, "set-aside") }

// LacksTLS reports whether the server runs without TLS, because neither Matriarch nor the user enables it.
func (c Config) LacksTLS() bool { return !c.TLS && !pgconf.SameValue(c.Parameters["ssl"], "on") }

// ConfigFileArgs returns ConfigArgs for the server's own data directory and postgresql.conf.
func (c Config) ConfigFileArgs() []string { return ConfigArgs(c.DataDir, c.ConfigFile) }

// ConfigArgs returns the options that name a postgresql.conf outside of the data directory. They also name the data
// directory, because such a file may name another one.
func ConfigArgs(dataDir, configFile string) []string {
	if configFile == filepath.Join(dataDir, "postgresql.conf") {
		return nil
	}
	return []string{"-c", "config_file=" + configFile, "-c", "data_directory=" + dataDir}
}

// SettingArgs turns settings into options of the postgres program.
func SettingArgs(settings map[string]string) (args []string) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", name+"="+settings[name])
	}
	return args
}

// Upstream is the server that a standby follows or is built from.
type Upstream struct {
	Host     string
	Port     int
	AppName  string    // application_name, see pgconf.AppName
	Slot     string    // physical slot on the upstream; empty for none
	Database string    // the database for slot synchronization (PostgreSQL 17); may be empty
	PassFile string    // credential of the epoch, see WriteCredential
	Epoch    fsm.Epoch // epoch of the primary; used by Clone and Rewind only
	// Lineage maps each timeline in the upstream's history to the epoch that created it. Only Clone and Rewind use it.
	Lineage  map[fsm.Timeline]fsm.Epoch
	SystemID string // the expected identifier, for Clone and Rewind; empty means Config.SystemID
	Security pgconf.Security
	Relay    bool // the upstream is itself a standby
}

// Address returns host:port.
func (u Upstream) Address() string { return net.JoinHostPort(u.Host, fmt.Sprint(u.Port)) }

// PrimaryConninfo returns the connection string of a walreceiver. Unless the upstream is a relay, it must be a primary:
// a standby on another branch may have a timeline with the same number, and the protocol would not notice (decision 5).
func (c Config) PrimaryConninfo(u Upstream) string {
	ci := pgconf.Conninfo{
		"host": u.Host, "port": fmt.Sprint(u.Port), "user": c.ReplicationUser, "application_name": u.AppName,
		"sslmode": "prefer", "connect_timeout": "3", "target_session_attrs": "primary",
		// Only this link gets a short timeout: subscribers and backups keep those of the server. The walreceiver sends
		// a message every second, so TCP notices a dead peer.
		"options": pgconf.Options(map[string]string{"wal_sender_timeout": "5s"}), "tcp_user_timeout": "3000",
	}
	if c.UsesCertificates(u.Security) {
		maps.Copy(ci, c.TLSFilePaths().ClientConninfo(keyPairAt(u.PassFile)))
	}
	if !c.UsesCertificates(u.Security) || u.Security.AllowsPasswords() {
		ci["passfile"] = u.PassFile
	}
	if u.Relay { // the epoch in the slot's name protects this link
		ci["target_session_attrs"] = "standby"
	}
	if u.Database != "" {
		ci["dbname"] = u.Database
	}
	return ci.String()
}
