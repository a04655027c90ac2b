package pgmanager

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// Config describes one node's PostgreSQL. Paths are absolute.
type Config struct {
	BinDir              string            // folder of PostgreSQL's programs; empty searches the distribution's places
	DataDir             string            // PGDATA
	ConfigFile          string            // postgresql.conf; empty means inside DataDir
	RunDir              string            // holds files that must outlive PGDATA; only root may be able to change it
	SocketDir           string            // folder of the Unix socket
	Host                string            // address under which other nodes reach this PostgreSQL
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
	LogFile             string         // PostgreSQL's stderr
	SetAsideLimit       int            // data directories kept aside; 0 means no limit
	SystemID            string         // expected system identifier; empty means not known yet
	Conditions          fsm.Conditions // of the node's own configuration; Observe reports them with those of the server
	LogClient           string         // for the shell: the program by which PostgreSQL hands its log to the agent; empty: the operator's commands are PostgreSQL's own

	WALDir        string            // where new data directories get their pg_wal; empty: where the old one has it
	TablespaceMap map[string]string // location of a tablespace -> where new data directories get it

	// IsValueVisible reports whether an Observation may quote a parameter's value. If it is nil, none is quoted.
	IsValueVisible func(parameter string) bool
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
	SystemID string // expected of it; empty means Config.SystemID; used by Clone and Rewind only
	Security pgconf.Security
	Method   CloneMethod // used by Clone only
	Relay    bool        // it is a standby
}

// Manager works on one PostgreSQL. Its methods may be called from several goroutines, but only one of InitDB, Clone and Rewind
// at a time.
type Manager struct {
	cfg   Config
	tools Tools
	os    account.Account // that PostgreSQL runs as
	log   *slog.Logger

	unloggedMu      sync.Mutex    // serializes the work on the preserved files of unlogged relations
	unloggedListing chan struct{} // holds one token while UnloggedTables lists

	localMu   sync.Mutex    // held while local.json, or what has to agree with it, is written: as long as the disk takes
	readMu    sync.Mutex    // guards the two below
	localSeen fs.FileInfo   // of local.json when it was read last
	localRead []byte        // its content then
	aging     chan struct{} // holds one token while keepAge writes

	flushedWrite chan struct{} // holds one token while recordFlushed writes; the token guards flushedAt
	flushedAt    time.Time     // when recordFlushed last began to write
	flushFile    flushFile

	passwords    atomic.Pointer[passwords]
	passwordless atomic.Bool // no link uses the superuser's, by what was applied last

	noCollector atomic.Pointer[fsm.Condition] // why the server runs without its logging collector, if it does
	logLook     sync.Mutex                    // held while the collector's disk is looked at

	refusedMu sync.Mutex        // guards the next
	refused   map[string]string // parameters that PostgreSQL refuses, and why

	access      accessRules
	validations validationQueue

	sweeping sync.Mutex // held while what an interrupted clone left is removed
	copying  sync.Mutex // held while another data directory is made: by a clone, or of the past

	replaying atomic.Pointer[unpacked] // the copy beside the data directory that asks for archived WAL
	recovery  recoveryWatch

	programs atomic.Int32 // that RunProgram has started, and that have not ended

	seen       atomic.Int64          // the process that was last found to run on the data directory; 0: none
	opened     atomic.Bool           // to clients, by what was applied last
	given      atomic.Pointer[Given] // what operators have set
	control    atomic.Pointer[control]
	checked    atomic.Pointer[string]    // the configuration files that a start was last found to work with, see CheckFiles
	reloaded   atomic.Bool               // the server has read its files since the last look at settings that wait for a restart
	told       atomic.Pointer[time.Time] // when it was last told to
	unanswered atomic.Bool               // a server was started, and has not answered yet
	begun      atomic.Pointer[begun]     // the last start that succeeded; nil: none is known
	retried    atomic.Pointer[retry]     // the last start went by former values; nil: by the files
	catchingUp atomic.Bool               // a rewound server may be started, to end its rewind

	spare  chan spare               // one at most
	waited atomic.Pointer[[]string] // what last waited for a restart, for those who do not look

	looking  chan struct{}  // holds one token while somebody uses the fields below
	conn     *pgx.Conn      // Observe's own
	pending  []string       // last seen settings that wait for a restart
	waits    fsm.Conditions // the same settings, with their values
	lowers   bool           // see Observation
	warnings fsm.Conditions // what was last found wrong with the settings
	loose    []string       // and subscriptions, see Observation.Unconfirmed
	polls    int

	followed bool      // the server had an upstream at the last look
	detached time.Time // when this session saw it lose the upstream

	syncResets atomic.Uint64 // see Observation.SyncResets
}

// New checks the configuration, finds PostgreSQL's programs and the OS user. It changes nothing but the owner of RunDir, when that is from an older version.
func New(cfg Config, log *slog.Logger) (*Manager, error) {
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("postgresql configuration: %w", err)
	}
	if cfg.ListenAddresses == "" {
		cfg.ListenAddresses = cfg.Host
	}
	m := &Manager{
		cfg: cfg, log: log, looking: make(chan struct{}, 1), aging: make(chan struct{}, 1),
		flushedWrite: make(chan struct{}, 1), spare: make(chan spare, 1), unloggedListing: make(chan struct{}, 1),
	}
	m.validations.running = make(chan struct{}, 1)
	m.access.refused, m.access.patterns = map[string]bool{}, map[string]bool{}
	var err error
	if m.os, err = AccountFor(cfg.User, cfg.DataDir); err != nil {
		return nil, err
	}
	if err := m.claim(); err != nil {
		return nil, err
	}
	a, err := readAdopted(cfg)
	if err != nil {
		return nil, err
	}
	if cfg.ConfigFile == "" {
		cfg.ConfigFile = a.ConfigFile
	}
	if cfg.ConfigFile == "" {
		cfg.ConfigFile = filepath.Join(cfg.DataDir, "postgresql.conf")
	}
	m.cfg = cfg
	if err := m.readGiven(); err != nil {
		return nil, err
	}
	m.readBegun()
	m.passwords.Store(&passwords{super: cfg.SuperuserPassword, repl: cfg.ReplicationPassword})
	if m.tools, err = findFor(m.os, cfg.BinDir, m.dataMajor()); err != nil {
		return nil, err
	}
	return m, nil
}

// Tools returns the programs in use.
func (m *Manager) Tools() Tools { return m.tools }

// Account returns the account that PostgreSQL runs as.
func (m *Manager) Account() account.Account { return m.os }

// Close ends the observing connection.
func (m *Manager) Close() {
	select {
	case m.looking <- struct{}{}:
		m.dropConn()
		<-m.looking
	case <-time.After(observeTimeout): // a look at a server that hangs; its session ends by itself
	}
	for _, write := range []chan struct{}{m.aging, m.flushedWrite} {
		select {
		case write <- struct{}{}:
			if write == m.flushedWrite {
				m.flushFile.close()
			}
			<-write
		case <-time.After(observeTimeout): // a disk that hangs
		}
	}
	m.dropSpare()
}

// socketPathMax is the longest path of a Unix socket on Linux.
const socketPathMax = 107

func (c Config) check() error {
	var errs []error
	for _, p := range []struct{ key, path string }{
		{"data_dir", c.DataDir}, {"run_dir", c.RunDir}, {"socket_dir", c.SocketDir}, {"log_file", c.LogFile},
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
	if n := len(fmt.Sprintf("%s/.s.PGSQL.%d", c.SocketDir, c.Port)); n > socketPathMax {
		errs = append(errs, fmt.Errorf("socket_dir %s: the socket's path has %d bytes, %d are possible: choose a shorter one", c.SocketDir, n, socketPathMax))
	}
	if c.Host == "" || c.Superuser == "" || c.ReplicationUser == "" || c.SuperuserPassword == "" || c.ReplicationPassword == "" {
		errs = append(errs, errors.New("host, both roles and both passwords are needed"))
	}
	if c.Superuser == c.ReplicationUser {
		errs = append(errs, fmt.Errorf("superuser and replication user are both %q: they need to differ", c.Superuser))
	}
	errs = append(errs, c.settings(Conf{}).Validate())
	return errors.Join(errs...)
}

// dataMajor returns the major version of the data directory; 0 when there is none.
func (m *Manager) dataMajor() int { return m.majorOf(m.cfg.DataDir) }

func (m *Manager) majorOf(dir string) int {
	b, err := m.os.ReadFile(filepath.Join(dir, "PG_VERSION"), mostSmall)
	if err != nil {
		return 0
	}
	v, err := pgconf.ParseVersion(string(b))
	if err != nil {
		return 0
	}
	return v.Major()
}

// settings are those of the managed file for one wanted configuration.
func (c Config) settings(w Conf) pgconf.Settings {
	s := pgconf.Settings{
		Name: c.Name, Host: c.Host, Port: c.Port, ListenAddresses: c.ListenAddresses, SocketDir: c.SocketDir, DataDir: c.DataDir, LogBase: filepath.Dir(c.LogFile),
		HBAFile: c.hbaFile(), IdentFile: c.identFile(), SyncNames: w.SyncNames, Citus: c.Citus, Databases: w.Databases, Links: w.Links,
		Secure: w.Security, ReadOnly: w.Phase < pgconf.Open, Parameters: map[string]string{},
	}
	if c.TLS {
		s.TLS = c.tls()
	}
	if w.Archive != "" { // else a quiet server's commits would wait for a full segment
		s.Parameters["archive_timeout"] = "60s"
	}
	maps.Copy(s.Parameters, w.Given.Parameters)
	for name, v := range c.Parameters {
		s.Parameters[strings.ToLower(strings.TrimSpace(name))] = v
	}
	maps.Copy(s.Parameters, w.Given.Tried)
	maps.Copy(s.Parameters, w.Parameters)
	delete(s.Parameters, identSetting) // names the user's file, which ours has a copy of
	s.Archive, s.Fetch = c.hand(s.Parameters, w)
	s.NoStream = w.NoStream
	if u := w.Upstream; u != nil {
		s.PrimaryConninfo, s.PrimarySlotName = c.conninfo(*u), u.Slot
	}
	return s
}

// hand is how PostgreSQL gives its log away and gets it back.
func (c Config) hand(own map[string]string, w Conf) (archive, fetch string) {
	archive, fetch = ownArchive(own)
	if c.LogClient == "" {
		return archive, fetch
	}
	if archive != "" || w.Archive != "" {
		archive = c.LogClient + " push %f"
	}
	if w.Archive != "" { // for people, and for pgBackRest, which wants to find its name there
		archive += " # for " + strings.ReplaceAll(w.Archive, "%", "%%")
	}
	fetch = ""
	if w.Fetch {
		fetch = c.LogClient + " get %f %p %r"
	}
	return archive, fetch
}

// ownArchive are the operator's own commands; both are empty where archive_mode is off.
func ownArchive(own map[string]string) (archive, fetch string) {
	if mode, set := own["archive_mode"]; set && pgconf.SameValue(mode, "off") {
		return "", ""
	}
	return own["archive_command"], own["restore_command"]
}

// conninfo is how a walreceiver reaches its upstream, which has to be a primary: a standby of another branch may have a
// timeline of the same number, and nothing in the protocol would notice (0005).
func (c Config) conninfo(u Upstream) string {
	ci := pgconf.Conninfo{
		"host": u.Host, "port": fmt.Sprint(u.Port), "user": c.ReplicationUser, "application_name": u.AppName,
		"sslmode": "prefer", "connect_timeout": "3", "target_session_attrs": "primary",
		// This link alone is ended soon when the other side is gone: subscribers and backups keep the server's timeouts. The receiver speaks once a
		// second, so that TCP notices.
		"options": pgconf.Options(map[string]string{"wal_sender_timeout": "5s"}), "tcp_user_timeout": "3000",
	}
	if c.certificates(u.Security) {
		maps.Copy(ci, c.tls().Link(epochPair(u.PassFile)))
	}
	if !c.certificates(u.Security) || u.Security.PasswordLinks() {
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

func (c Config) managedFile() string { return filepath.Join(c.RunDir, "managed.conf") }
func (c Config) hbaFile() string     { return filepath.Join(c.RunDir, "hba.conf") }
func (c Config) identFile() string   { return filepath.Join(c.RunDir, "ident.conf") }
func (c Config) passDir() string     { return filepath.Join(c.RunDir, "pass") }
func (m *Manager) asideDir() string  { return filepath.Join(m.cfg.RunDir, "set-aside") }

// address is host:port for messages.
func (u Upstream) address() string { return net.JoinHostPort(u.Host, fmt.Sprint(u.Port)) }
