package host

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"

	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
)

// Host describes the environment of the local PostgreSQL server: its configuration, programs, OS account and postmaster
// process. Its methods run programs and access files with that account's permissions.
type Host struct {
	Config
	Account    osuser.Account // the account that PostgreSQL runs as
	Log        *slog.Logger
	Postmaster *Postmaster

	tools           atomic.Pointer[Tools]
	installed       atomic.Pointer[installedProgram]
	externalConfig  atomic.Pointer[string] // see AdoptionRecord.ConfigFile
	runningPrograms atomic.Int32           // the programs that RunProgram has started and that have not ended
	outputLogRate   limit.LogRate          // limits how often RunProgram logs the same output
	cachedControl   atomic.Pointer[controlCache]
	cachedIdentity  fileCache[DataIdentity]
	tlsChanges      poll.Broadcast // see NextTLSChange
}

// New returns the Host for a validated configuration, after looking up the OS account and PostgreSQL's programs. It
// writes nothing. When running as root, New returns an error if another account owns the run directory, because that
// account could forge the files there.
func New(cfg Config, log *slog.Logger) (*Host, error) {
	h, err := newHost(cfg, log)
	if err != nil {
		return nil, err
	}
	if err := h.UseVersion(h.ReadMajorVersion(h.DataDir)); err != nil {
		return nil, err
	}
	return h, nil
}

// NewWithoutPrograms is like New, but starts no process. The Host can open sessions, but cannot run programs.
func NewWithoutPrograms(cfg Config, log *slog.Logger) (*Host, error) {
	h, err := newHost(cfg, log)
	if err != nil {
		return nil, err
	}
	major := h.ReadMajorVersion(h.DataDir)
	if major == 0 { // The protective settings of a session depend on the version.
		return nil, fmt.Errorf("could not read the version in %s", h.DataPath("PG_VERSION"))
	}
	h.SetTools(Tools{Version: pgformat.Version(major * 10000)})
	return h, nil
}

func newHost(cfg Config, log *slog.Logger) (*Host, error) {
	as, err := AccountFor(cfg.User, cfg.DataDir)
	if err != nil {
		return nil, err
	}
	if st, err := os.Lstat(cfg.RunDir); err == nil && os.Geteuid() == 0 && osuser.Owner(st) != 0 {
		return nil, message.Errorf("directory %s is owned by uid %d, so it is unsafe for root to trust its files:"+
			"\nHINT: check them and run 'chown -R root %[1]s', or start matriarch as the owner",
			cfg.RunDir, osuser.Owner(st))
	}
	record, err := ReadAdoptionRecord(cfg)
	if err != nil {
		return nil, err
	}
	cfg.ListenAddresses = cmp.Or(cfg.ListenAddresses, cfg.Address)
	h := &Host{Config: cfg, Account: as, Log: log}
	h.externalConfig.Store(&record.ConfigFile)
	h.Postmaster = NewPostmaster(h)
	return h, nil
}

// ConfigFile returns the path of the user's postgresql.conf.
func (h *Host) ConfigFile() string {
	return cmp.Or(*cmp.Or(h.externalConfig.Load(), new("")), h.DataPath("postgresql.conf"))
}

// SetConfigFile durably selects a postgresql.conf outside the data directory.
func (h *Host) SetConfigFile(path string) error {
	record, err := ReadAdoptionRecord(h.Config)
	if err != nil {
		return err
	}
	record.ConfigFile = path
	if err := h.WriteAdoptionRecord(record); err != nil {
		return err
	}
	h.externalConfig.Store(&path)
	return nil
}

// ConfigFileArgs returns the command-line options that point postgres to the server's postgresql.conf. It returns nil
// if that file is in the data directory.
func (h *Host) ConfigFileArgs() []string { return ConfigArgs(h.DataDir, h.ConfigFile()) }

// Tools returns PostgreSQL's programs. They have the version of the data directory, or of the directory that is being
// built to replace it.
func (h *Host) Tools() Tools { return *cmp.Or(h.tools.Load(), &Tools{}) }

// SetTools selects PostgreSQL's programs.
func (h *Host) SetTools(t Tools) { h.tools.Store(&t) }

// UseVersion selects the programs of a major version. With 0, any version will do. The error wraps ErrNoPostgres if
// the version is not installed.
func (h *Host) UseVersion(major int) error {
	if t := h.tools.Load(); t != nil && (major == 0 || t.Version.Major() == major) {
		return nil
	}
	t, err := findToolsFor(h.Account, h.BinDir, major)
	if err == nil {
		h.SetTools(t)
	}
	return err
}

// WithVersion returns a copy of the Host that runs the programs of the given major version.
func (h *Host) WithVersion(major int) (*Host, error) {
	other := &Host{Config: h.Config, Account: h.Account, Log: h.Log, Postmaster: h.Postmaster}
	other.SetTools(h.Tools())
	other.externalConfig.Store(h.externalConfig.Load())
	return other, other.UseVersion(major)
}

// AccountFor returns the OS account that PostgreSQL runs as, which is the named account if name is not empty. Otherwise
// an unprivileged process gets its own account. A root process gets the non-root account that owns dataDir or one of
// its parents, or else the account "postgres".
func AccountFor(name, dataDir string) (a osuser.Account, err error) {
	switch {
	case name != "":
		a, err = osuser.LookupName(name)
	case os.Geteuid() != 0:
		a, err = osuser.Current()
	default:
		if uid, failed := osuser.ControllingUID(dataDir); failed == nil &&
			uid != 0 && uid != osuser.MultipleAccounts {
			a, err = osuser.LookupUID(uid)
		} else {
			a, err = osuser.LookupName("postgres")
		}
	}
	if err != nil {
		return a, message.Errorf("could not find the OS user for PostgreSQL: %w;"+
			"\nHINT: create the user, or set postgresql.user to another one", err)
	}
	if a.UID == 0 {
		return a, message.Errorf("PostgreSQL cannot run as root:\nHINT: set postgresql.user to an unprivileged user")
	}
	if me := os.Geteuid(); me != 0 && a.UID != uint32(me) {
		return a, message.Errorf("cannot run PostgreSQL as %s, because matriarch runs as uid %d:"+
			"\nHINT: start matriarch as root or as %s", a.Name, me, a.Name)
	}
	return a, nil
}
