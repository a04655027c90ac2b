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

// Config describes one node's PostgreSQL. Paths are absolute.
type Config struct {
	BinDir              string            // folder of PostgreSQL's programs; empty searches the distribution's places
	DataDir             string            // PGDATA
	ConfigFile          string            // postgresql.conf; empty means inside DataDir
	RunDir              string            // holds files that must outlive PGDATA; only root may be able to change it
	SocketDir           string            // folder of the Unix socket
	Address             string            // address under which other nodes reach this PostgreSQL
	Port                int               // TCP port
	ListenAddresses     string            // as listen_addresses; empty means Host
	User                string            // OS user; empty means ours, or for root the data directory's owner or postgres
	Superuser           string            // role the manager and Citus work as
	ReplicationUser     string            // role of the standbys
	SuperuserPassword   string            //nolint:gosec // a field, not a secret
	ReplicationPassword string            //nolint:gosec // a field, not a secret
	Name                string            // cluster_name
	Parameters          map[string]string // the user's settings
	HBA                 []string          // the user's pg_hba lines; empty admits clients with a password
	Citus               bool
	TLS                 bool           // InstallTLS gives the certificates; without, ssl is the user's
	ForeignCA           bool           // another CA than the cluster's is trusted too, which has no revocation list here
	ServerLogFile       string         // PostgreSQL's stderr
	SetAsideLimit       int            // data directories kept aside; 0 means no limit
	SystemID            string         // expected system identifier; empty means not known yet
	Conditions          fsm.Conditions // of the node's own configuration; Observe reports them with those of the server
	WALClient           string         // for the shell: the program by which PostgreSQL hands its log to the agent; empty: the operator's commands are PostgreSQL's own

	WALDir        string            // where new data directories get their pg_wal; empty: where the old one has it
	TablespaceMap map[string]string // location of a tablespace -> where new data directories get it

	// IsValueVisible reports whether an Observation may quote a parameter's value. If it is nil, none is quoted.
	IsValueVisible func(parameter string) bool
}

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
		errs = append(errs, fmt.Errorf("run_dir %s lies inside data_dir, where a clone would replace it: choose another directory", c.RunDir))
	}
	if c.Port < 1 || c.Port > 65535 {
		errs = append(errs, fmt.Errorf("port %d: want 1 to 65535", c.Port))
	}
	if n := len(fmt.Sprintf("%s/.s.PGSQL.%d", c.SocketDir, c.Port)); n > maxSocketPath {
		errs = append(errs, fmt.Errorf("socket_dir %s: the socket's path has %d bytes, %d are possible: choose a shorter one", c.SocketDir, n, maxSocketPath))
	}
	if c.Address == "" || c.Superuser == "" || c.ReplicationUser == "" || c.SuperuserPassword == "" || c.ReplicationPassword == "" {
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

const WALDirName = "pg_wal"

const AutoConfName = "postgresql.auto.conf"

// maxSocketPath is the longest path of a Unix socket on Linux.
const maxSocketPath = 107

func (c Config) ManagedFile() string { return filepath.Join(c.RunDir, "managed.conf") }

func (c Config) HBAFile() string { return filepath.Join(c.RunDir, "hba.conf") }

func (c Config) IdentFile() string { return filepath.Join(c.RunDir, "ident.conf") }

func (c Config) PassDir() string { return filepath.Join(c.RunDir, "pass") }

func (c Config) SetAsideWALDir() string { return filepath.Join(c.RunDir, "set-aside") }

// LacksTLS reports whether the operator's own ssl settings leave the server without.
func (c Config) LacksTLS() bool { return !c.TLS && !pgconf.SameValue(c.Parameters["ssl"], "on") }

// ConfigFileArgs names a postgresql.conf outside of the data directory; such a file may name another data directory too.
func (c Config) ConfigFileArgs() []string { return ConfigArgs(c.DataDir, c.ConfigFile) }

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
	Database string    // in which the slots of the upstream are asked for, from PostgreSQL 17; empty for none
	PassFile string    // credential of the epoch, see WriteCredential
	Epoch    fsm.Epoch // epoch of the primary; used by Clone and Rewind only
	// Lineage tells which epoch made each timeline of the upstream's history; used by Clone and Rewind only.
	Lineage  map[fsm.Timeline]fsm.Epoch
	SystemID string // expected of it; empty means Config.ReadSystemID; used by Clone and Rewind only
	Security pgconf.Security
	Relay    bool // it is a standby
}

// Address is host:port for messages.
func (u Upstream) Address() string { return net.JoinHostPort(u.Host, fmt.Sprint(u.Port)) }

// PrimaryConninfo is how a walreceiver reaches its upstream, which has to be a primary: a standby of another branch may have a
// timeline of the same number, and nothing in the protocol would notice (0005).
func (c Config) PrimaryConninfo(u Upstream) string {
	ci := pgconf.Conninfo{
		"host": u.Host, "port": fmt.Sprint(u.Port), "user": c.ReplicationUser, "application_name": u.AppName,
		"sslmode": "prefer", "connect_timeout": "3", "target_session_attrs": "primary",
		// This link alone is ended soon when the other side is gone: subscribers and backups keep the server's timeouts. The receiver speaks once a
		// second, so that TCP notices.
		"options": pgconf.Options(map[string]string{"wal_sender_timeout": "5s"}), "tcp_user_timeout": "3000",
	}
	if c.UsesCertificates(u.Security) {
		maps.Copy(ci, c.TLSFilePaths().Link(epochPair(u.PassFile)))
	}
	if !c.UsesCertificates(u.Security) || u.Security.PasswordLinks() {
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
