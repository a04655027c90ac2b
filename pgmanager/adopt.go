package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// Adoption describes an existing data directory that can be adopted.
type Adoption struct {
	Running    bool
	SystemID   string
	Timeline   fsm.Timeline
	ConfigFile string            // its postgresql.conf
	HBAFile    string            // its pg_hba.conf
	IdentFile  string            // its pg_ident.conf
	SocketDir  string            // the first of its socket directories; empty if the server cannot use it
	Port       int               // that it listens on or is configured for
	HBA        []string          // its lines for clients, without comments; never empty
	Parameters map[string]string // what its owner has set, for all nodes; and what Matriarch would set otherwise
	Notes      []string          // what its owner has to know, a sentence each
	TLS        OwnTLS            // its certificate, when it has one in use

	current bool              // the control file knows the timeline
	own     map[string]string // what its files and command line set
}

// OwnTLS names the files of a server's own certificate.
type OwnTLS struct{ CertFile, KeyFile, CAFile string }

// ownTLS reads them from its settings; relative paths begin at the data directory. Files that the server's account cannot read are not in use,
// whatever the settings say: nobody shall read them for it.
func (m *Manager) ownTLS(s map[string]string) (t OwnTLS, notes []string) {
	if s["ssl"] != "on" {
		return t, nil
	}
	full := func(path string) string {
		if path == "" || filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(m.cfg.DataDir, path)
	}
	t = OwnTLS{full(s["ssl_cert_file"]), full(s["ssl_key_file"]), full(s["ssl_ca_file"])}
	for _, file := range []string{t.CertFile, t.KeyFile, t.CAFile} {
		if file == "" {
			continue
		}
		if err := m.checkAdoptedFile(file); err != nil {
			return OwnTLS{}, []string{"its certificate is not taken over, matriarch makes another: " + err.Error()}
		}
	}
	return t, nil
}

// AdoptCheck looks at the data directory and the server that may run on it, and changes nothing. The error says why it cannot
// be adopted and what helps.
func (m *Manager) AdoptCheck(ctx context.Context) (Adoption, error) {
	a, err := m.adoptCheck(ctx)
	if err != nil {
		return Adoption{}, fmt.Errorf("adopt %s: %w", m.cfg.DataDir, err)
	}
	return a, nil
}

func (m *Manager) adoptCheck(ctx context.Context) (Adoption, error) {
	if err := m.checkDataDir(); err != nil {
		return Adoption{}, err
	}
	c, err := m.ControlData(ctx)
	if err != nil {
		return Adoption{}, err
	}
	a := Adoption{SystemID: c.SystemID, Timeline: c.LastTimeline(), current: true}
	_, a.Running = m.RunningPostmaster()
	if err := m.adoptable(c, a.Running); err != nil {
		return a, err
	}
	var s map[string]string
	if a.Running {
		s, err = m.askRunning(ctx, &a)
	} else {
		s, err = m.askStopped(ctx, &a)
	}
	if err != nil {
		return a, err
	}
	if a.HBA, err = readClientRules(m.os, a.HBAFile); err != nil {
		return a, err
	}
	a.Parameters, a.IdentFile = m.ownParameters(s, a.own), s["ident_file"]
	tls, without := m.ownTLS(s)
	a.TLS, a.Notes = tls, slices.Concat(a.Notes, m.notes(a, s), m.changes(a), m.weakCopies(c), without)
	return a, nil
}

// adoptable refuses directories that belong to another account.
func (m *Manager) adoptable(c pgconf.ControlData, running bool) error {
	standby := m.Standby() || m.exists(filepath.Join(m.cfg.DataDir, "recovery.signal"))
	if !running {
		standby = standby || c.State == "shut down in recovery" || c.State == "in archive recovery"
	}
	l, err := m.Local()
	switch {
	case err != nil:
		return err
	case standby:
		return errStandby
	case m.cfg.SystemID != "" && m.cfg.SystemID != c.SystemID:
		return fmt.Errorf("%w: it has system identifier %s, this group has %s", ErrNotOurs, c.SystemID, m.cfg.SystemID)
	case l.Unfinished != nil:
		return fmt.Errorf("%w (%s)", ErrUnfinished, l.Unfinished.Kind)
	}
	return nil
}

var errStandby = errors.New("it is a standby: adopt its primary; this host then joins and clones it")

// asked are the settings of an adopted server that something depends on, besides those in adjustable.
var asked = []string{
	"config_file", "hba_file", "ident_file", "port", "unix_socket_directories", "listen_addresses", "wal_level", "max_wal_senders",
	"max_replication_slots", "shared_preload_libraries", "synchronous_standby_names", "ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file",
}

// adjustable are the managed settings that the user may choose.
func (m *Manager) adjustable() []string {
	base := pgconf.Settings{Citus: m.cfg.Citus}
	var out []string
	for name, v := range base.Managed() {
		base.Parameters = map[string]string{name: v}
		if base.Validate() == nil && !strings.HasPrefix(name, "citus.") { // those are fixed, and a stopped server does not know them
			out = append(out, name)
		}
	}
	return out
}

// askStopped reads the configuration as the server would at its next start.
func (m *Manager) askStopped(ctx context.Context, a *Adoption) (map[string]string, error) {
	if a.ConfigFile = m.foundConfig(); a.ConfigFile == "" {
		return nil, fmt.Errorf("its postgresql.conf was not found: start it once, or link its configuration to %s", filepath.Join(m.cfg.DataDir, "postgresql.conf"))
	}
	s, err := m.settingsOf(ctx, a.ConfigFile, append(m.adjustable(), asked...))
	if err != nil {
		return nil, err
	}
	if a.own, err = m.ownStopped(ctx, a.ConfigFile, s); err != nil {
		return nil, err
	}
	a.HBAFile = s["hba_file"]
	a.Port, _ = strconv.Atoi(s["port"])
	first, _, _ := strings.Cut(s["unix_socket_directories"], ",")
	if first = strings.Trim(strings.TrimSpace(first), `"`); first != "" {
		if a.SocketDir, err = m.adoptSocketDir(first); err != nil {
			a.Notes = append(a.Notes, fmt.Sprintf("socket directory %s is not kept: %v; "+
				"to choose another than the default, set postgresql.socket_dir", first, err))
		}
	}
	return s, nil
}

// settingsOf asks for settings as a server that starts with that file would have them.
func (m *Manager) settingsOf(ctx context.Context, file string, names []string) (map[string]string, error) {
	s := map[string]string{}
	for _, name := range names {
		args := append([]string{"-D", m.cfg.DataDir}, configArgs(m.cfg.DataDir, file)...)
		out, err := m.run(ctx, tool{name: "postgres", args: append(args, "-C", name)})
		if err != nil {
			return nil, fmt.Errorf("read its setting %s: %w: correct %s", name, err, file)
		}
		s[name] = strings.TrimSuffix(string(out), "\n")
	}
	return s, nil
}

// foundConfig looks for postgresql.conf where it is configured, and in the options of the last start.
func (m *Manager) foundConfig() string {
	if m.exists(m.cfg.ConfigFile) {
		return m.cfg.ConfigFile
	}
	b, err := m.os.ReadFile(filepath.Join(m.cfg.DataDir, "postmaster.opts"), mostSmall)
	if err != nil {
		return ""
	}
	dir := false
	for word := range strings.FieldsSeq(string(b)) {
		word = strings.Trim(word, `"`)
		path, ok := strings.CutPrefix(strings.TrimPrefix(word, "--"), "config_file=")
		if dir {
			path, ok = filepath.Join(word, "postgresql.conf"), true
		}
		if path = m.resolveUserConf(path); ok && m.exists(path) {
			return path
		}
		dir = word == "-D"
	}
	return ""
}

// ownParameters keeps what the managed file, which is read last, would otherwise change, and what other nodes would not have.
func (m *Manager) ownParameters(s, own map[string]string) map[string]string {
	const room = 16 // databases: a value that is enough for one must not be refused for the next
	managed := pgconf.Settings{Citus: m.cfg.Citus}.Managed()
	out := map[string]string{}
	for _, name := range sorted(m.adjustable()) {
		v := s[name]
		if v == "" || v == "0" || v == managed[name] {
			continue
		}
		out[name] = v
		if (pgconf.Settings{Parameters: out, Citus: m.cfg.Citus, Databases: room}).Validate() != nil {
			delete(out, name)
		}
	}
	for name, v := range own {
		one := pgconf.Settings{Parameters: map[string]string{name: v}, Citus: m.cfg.Citus, Databases: room}
		if _, kept := out[name]; kept || slices.Contains(ofHost, name) || strings.ContainsAny(v, "\r\n") || one.Validate() != nil {
			continue
		}
		out[name] = v
	}
	return out
}

// DataSystemID returns the system identifier of the database cluster in a data directory, and "" when the directory is empty or
// missing. Anything else in it is an error. osUser is the account that PostgreSQL runs as; empty: found as New does.
func DataSystemID(osUser, dataDir string) (string, error) {
	as, err := AccountFor(osUser, dataDir)
	if err != nil {
		return "", err
	}
	empty, err := isEmpty(as, dataDir)
	if err != nil || empty {
		return "", err
	}
	if err := RefuseMountPoint(as, dataDir); err != nil {
		return "", err
	}
	if _, err := as.Stat(filepath.Join(dataDir, "PG_VERSION")); err != nil {
		return "", fmt.Errorf("data directory %s is not empty and holds no database cluster: move it away, or name another with --data-dir", dataDir)
	}
	return systemIDOf(as, dataDir)
}

// RefuseMountPoint returns an error if the data directory is the top of an empty file system, as initdb does.
func RefuseMountPoint(as account.Account, dataDir string) error {
	if entries, err := as.ReadDir(dataDir); err == nil && len(entries) == 1 && entries[0].Name() == "lost+found" {
		return fmt.Errorf("data directory %s holds only lost+found, so it is a mount point: use a subdirectory, as in --data-dir %s", dataDir, filepath.Join(dataDir, "data"))
	}
	return nil
}
