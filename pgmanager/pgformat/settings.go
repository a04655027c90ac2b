package pgformat

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"matriarch/internal/util/message"
)

// Settings holds the inputs from which Matriarch generates the managed file, the configuration file that
// postgresql.conf includes last.
type Settings struct {
	Name            string // the node's name, which is the default of cluster_name
	Major           int    // PostgreSQL's major version; if 0, only settings that all versions have are written
	Host            string // address under which other nodes reach this PostgreSQL
	Port            int    // TCP port, also part of the socket's name
	ListenAddresses string // the value of listen_addresses
	SocketDir       string // directory of the Unix socket
	DataDir         string // data directory; empty: not known
	LogBase         string // see DefaultLogDirectory; if empty, log_directory stays as it is
	HBAFile         string // absolute path of the generated pg_hba file
	IdentFile       string // absolute path of the generated pg_ident.conf
	// UsesManagedIdent is true if the server reads IdentFile or has not started yet. The managed file then sets
	// ident_file too, so that a manual start uses the same file.
	UsesManagedIdent bool
	SyncNames        string            // the value of synchronous_standby_names
	PrimaryConninfo  string            // empty for a node without upstream
	PrimarySlotName  string            // empty for none
	Citus            bool              // load Citus and set what it needs
	Databases        int               // number of Citus databases; each needs four worker processes
	LinkGeneration   uint64            // a change makes Citus reconnect to the other nodes
	TLS              *TLS              // nil leaves PostgreSQL's ssl to the user
	Security         Security          // how Citus authenticates to other nodes
	ReadOnly         bool              // turns default_transaction_read_only on
	StaysStandby     bool              // the server is not about to be promoted; see IsStandbyOnly
	ArchiveCommand   string            // archive_command, which passes WAL to the agent; empty if WAL is not archived
	RestoreCommand   string            // restore_command of a standby that is missing WAL; empty if it only streams
	NoStream         bool              // the standby gets all WAL through RestoreCommand
	Parameters       map[string]string // the user's parameters; see Validate
}

const (
	defaultMaxConnections = 200
	defaultSenders        = 10
	defaultSlots          = 16
	defaultWorkers        = 16

	// These minimums suffice for a small group. The cluster state checks the needs of larger groups.
	minSenders = 3
	minSlots   = 3
	minWorkers = 4

	workersPerCitusDatabase = 4

	// With these TCP keepalives, an idle connection ends 30 s after its peer has vanished. The times are in seconds.
	keepalivesIdle     = "10"
	keepalivesInterval = "5"
	keepalivesCount    = "4"

	// Citus reconnects to other nodes when the text of citus.node_conninfo changes. To force that harmlessly,
	// LinkGeneration modulo linksRange is added to the option keepalives, for which any number but 0 means "on".
	linksRange = 600
)

// forbidden lists the settings that a user may not set, because they name files or recovery targets that Matriarch
// chooses, or endanger the data. If a user's file sets one anyway, for instance on an adopted server, Matriarch
// overrides it with the value in the field safe. A user may set exactly that value.
var forbidden = map[string]struct {
	why    string
	safe   *string // nil if no override is needed or possible
	before int     // the first major version without the setting, or 0
	from   int     // the first major version with the setting, or 0
}{
	"config_file":       {why: "Matriarch chooses the location of postgresql.conf"},
	"data_directory":    {why: "the data directory is set by postgresql.data_dir in Matriarch's configuration file"},
	"include":           {why: "include directives belong in postgresql.conf"},
	"include_dir":       {why: "include directives belong in postgresql.conf"},
	"include_if_exists": {why: "include directives belong in postgresql.conf"},
	"fsync":             {why: "with fsync off, a crash loses acknowledged writes", safe: new("on")},
	"full_page_writes": {
		why:  "with full_page_writes off, a crash can leave torn pages, and pg_rewind refuses to run",
		safe: new("on"),
	},
	"data_sync_retry": {
		why: "after a failed fsync, PostgreSQL would keep running although data may have been lost", safe: new("off"),
	},
	"archive_library":            {why: "Matriarch archives WAL with archive_command", safe: new(""), from: 15},
	"promote_trigger_file":       {why: "only Matriarch may promote a standby", safe: new(""), before: 16},
	"recovery_target":            {why: "a standby must replay all WAL", safe: new("")},
	"recovery_target_action":     {why: "a standby must replay all WAL", safe: new("pause")},
	"recovery_target_inclusive":  {why: "a standby must replay all WAL", safe: new("on")},
	"recovery_target_lsn":        {why: "a standby must replay all WAL", safe: new("")},
	"recovery_target_name":       {why: "a standby must replay all WAL", safe: new("")},
	"recovery_target_time":       {why: "a standby must replay all WAL", safe: new("")},
	"recovery_target_xid":        {why: "a standby must replay all WAL", safe: new("")},
	"allow_in_place_tablespaces": {why: "clones would share the in-place tablespaces", safe: new("off"), from: 15},
	"wal_sender_shutdown_timeout": {
		why: "a clean shutdown must send all WAL to the standbys", safe: new("-1"), from: 19,
	},
	"zero_damaged_pages":      {why: "zeroing damaged pages destroys data silently", safe: new("off")},
	"ignore_checksum_failure": {why: "ignoring checksum failures spreads damaged data", safe: new("off")},
	"ignore_invalid_pages":    {why: "ignoring invalid pages hides missing data on a standby", safe: new("off")},
}

// WhyForbidden says why a user may not set a parameter. It returns an empty string for any other parameter.
func WhyForbidden(name string) string { return forbidden[name].why }

// SafeOverrides returns the safe values, such as fsync=on, that Matriarch enforces over the user's configuration files.
// It includes only settings that exist in the given major version.
func SafeOverrides(major int) map[string]string {
	safe := map[string]string{}
	for name, x := range forbidden {
		known := (x.before == 0 || major != 0 && major < x.before) && major >= x.from
		if x.safe != nil && known {
			safe[name] = *x.safe
		}
	}
	return safe
}

// fixed returns the settings that Matriarch chooses. The user's parameters affect only those in restrictedParameters.
// The TLS and Citus settings are included only if those features are enabled.
func (s Settings) fixed() map[string]string {
	m := map[string]string{
		"listen_addresses":             s.ListenAddresses,
		"port":                         strconv.Itoa(s.Port),
		"unix_socket_directories":      s.SocketDir,
		"hba_file":                     s.HBAFile,
		"ident_file":                   s.IdentFile,
		"cluster_name":                 s.Name,
		"wal_level":                    "logical",
		"hot_standby":                  "on",
		"wal_log_hints":                "on",
		"wal_retrieve_retry_interval":  "100ms",
		"wal_receiver_status_interval": "1s",
		"synchronous_commit":           "on",
		"synchronous_standby_names":    s.SyncNames,
		"primary_conninfo":             s.PrimaryConninfo,
		"primary_slot_name":            s.PrimarySlotName,
		"recovery_target_timeline":     "latest",
		"restart_after_crash":          "off",
		// Standbys also keep WAL until it is archived, because the next primary may have to archive it.
		"archive_mode":    "always",
		"archive_command": cmp.Or(s.ArchiveCommand, discardWAL),
		"restore_command": s.RestoreCommand,
	}
	if s.NoStream { // Each retry queries the backup repository.
		m["wal_retrieve_retry_interval"] = "5s"
	}
	if s.TLS != nil {
		m["ssl"] = "on"
		m["ssl_cert_file"] = s.TLS.Server.Cert
		m["ssl_key_file"] = s.TLS.Server.Key
		m["ssl_ca_file"], m["ssl_crl_file"] = s.TLS.CAFile, s.TLS.CRLFile
		if s.Security.UsesCertificates() {
			m["ssl_ca_file"] = cmp.Or(s.TLS.ClientCAFile, s.TLS.CAFile)
		}
		if s.TLS.IgnoresCRL {
			m["ssl_crl_file"] = ""
		}
	}
	if s.Citus {
		m["citus.node_connection_timeout"] = "5s"
		m["citus.metadata_sync_retry_interval"] = "500ms"
		m["citus.metadata_sync_interval"] = "2s" // After a failover, the next metadata sync waits this long.
		m["citus.recover_2pc_interval"] = "-1"
		m["citus.local_hostname"] = s.Host
		m["citus.node_conninfo"] = s.buildNodeConninfo(nil)
	}
	for name, value := range s.normalizedParameters() {
		if _, isFixed := m[name]; isFixed && restrictedParameters[name] != nil {
			if resolved, err := restrictedParameters[name](s, value); err == nil {
				m[name] = resolved
			}
		}
	}
	return m
}

// IsReserved reports whether Matriarch chooses the value of the named setting, or restricts the user's choice.
func (s Settings) IsReserved(name string) bool {
	_, ok := s.fixed()[name]
	return ok || slices.Contains(commandLineOnly, name)
}

// IsChosenByMatriarch reports whether the user's parameters cannot change the named setting.
func IsChosenByMatriarch(name string) bool {
	_, isFixed := Settings{TLS: &TLS{}, Citus: true}.fixed()[name]
	return isFixed && restrictedParameters[name] == nil && !slices.Contains(AgentAppliedSettings, name)
}

// StandbyOnlyDefaults has the defaults of the parameters that make Citus read from standbys. With any other value, a
// primary cannot write to distributed tables. A session keeps the values with which it started, even after a reload.
var StandbyOnlyDefaults = map[string]string{"citus.use_secondary_nodes": "never", "citus.cluster_name": "default"}

// IsStandbyOnly reports whether a parameter's value would keep the clients of a primary from writing through Citus.
// Matriarch applies such a value only while the server is a standby. The name must be in lower case.
func IsStandbyOnly(name, value string) bool {
	if name == "citus.use_secondary_nodes" { // The values of an enum are not case-sensitive.
		value = strings.ToLower(value)
	}
	harmless, ok := StandbyOnlyDefaults[name]
	return ok && value != harmless
}

// HasStandbyOnlyParameters reports whether one of the user's parameters applies only while the server is a standby.
func (s Settings) HasStandbyOnlyParameters() bool {
	for name, value := range s.normalizedParameters() {
		if IsStandbyOnly(name, value) {
			return true
		}
	}
	return false
}

// UndelayedReplay holds the parameters that keep an apply delay and conflicting queries from delaying replay. A server
// gets them before its promotion, and keeps them while it is the primary.
var UndelayedReplay = map[string]string{
	"recovery_min_apply_delay": "0", "max_standby_streaming_delay": "0", "max_standby_archive_delay": "0",
}

// discardWAL is an archive_command that lets PostgreSQL recycle its WAL.
const discardWAL = "true"

// AgentAppliedSettings lists the user's parameters that the agent interprets instead of PostgreSQL. PostgreSQL passes
// WAL files to the agent, and the agent runs the user's archive_command and restore_command.
var AgentAppliedSettings = []string{"archive_mode", "archive_command", "restore_command"}

// conflictsWithManaged reports whether a setting must be removed from postgresql.auto.conf.
func conflictsWithManaged(name string) bool {
	if _, ok := forbidden[name]; ok {
		return true
	}
	_, ok := Settings{TLS: &TLS{}, Citus: true}.fixed()[name]
	return ok || name == "shared_preload_libraries"
}

// capacity holds the lowest value that Matriarch accepts for a parameter, and the parameter's default.
type capacity struct{ minimum, standard int }

// capacities returns the parameters that have a minimum, by name.
func (s Settings) capacities() map[string]capacity {
	m := map[string]capacity{
		"max_wal_senders":       {minSenders, defaultSenders},
		"max_replication_slots": {minSlots, defaultSlots},
		"max_worker_processes":  {minWorkers, defaultWorkers},
	}
	if s.Citus {
		workers := workersPerCitusDatabase * max(s.Databases, 1)
		m["max_worker_processes"] = capacity{minWorkers + workers, defaultWorkers + workers}
		m["max_prepared_transactions"] = capacity{s.maxConnections(), 2 * s.maxConnections()}
	}
	return m
}

// resolve returns the effective value of the parameter, given the user's value, which may be empty.
func (c capacity) resolve(value string) int {
	if n, err := strconv.Atoi(value); err == nil {
		return max(n, c.minimum)
	}
	return c.standard
}

func (s Settings) maxConnections() int {
	if n, err := strconv.Atoi(s.normalizedParameters()["max_connections"]); err == nil {
		return n
	}
	return defaultMaxConnections
}

// normalizedParameters returns the user's parameters with their names in lower case.
func (s Settings) normalizedParameters() map[string]string {
	m := make(map[string]string, len(s.Parameters))
	// Sorting makes the result deterministic if a name occurs in two spellings.
	for _, k := range slices.Sorted(maps.Keys(s.Parameters)) {
		m[strings.ToLower(strings.TrimSpace(k))] = s.Parameters[k]
	}
	return m
}

var namePattern = regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)?$`)

// Validate returns an error for each of the user's parameters that is not allowed, either because Matriarch sets the
// parameter itself or because the value would break one of Matriarch's guarantees.
func (s Settings) Validate() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(s.normalizedParameters())) {
		if !namePattern.MatchString(name) {
			errs = append(errs, fmt.Errorf("%q is not a valid PostgreSQL parameter name", name))
		} else if err := s.ValidateParameter(name); err != nil {
			errs = append(errs, fmt.Errorf("parameter %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// ValidateParameter checks the value of one of the user's parameters. The name must be in lower case.
func (s Settings) ValidateParameter(name string) error {
	value := s.normalizedParameters()[name]
	fixed, isFixed := s.fixed()[name]
	least := s.capacities()[name].minimum
	n, err := strconv.Atoi(value)
	switch {
	case strings.ContainsRune(value, 0):
		return errors.New("the value contains a zero byte")
	case forbidden[name].safe != nil && SameValue(*forbidden[name].safe, value):
	case forbidden[name].why != "":
		return message.Errorf("cannot be set: %s;\nHINT: omit this parameter", forbidden[name].why)
	case isFixed && restrictedParameters[name] != nil:
		_, err := restrictedParameters[name](s, value)
		return err
	case isFixed && !SameValue(fixed, value) && !slices.Contains(AgentAppliedSettings, name):
		// An equal value is accepted, because users bring it along from their former tools.
		return errors.New("cannot be changed, because Matriarch manages this " +
			"parameter")
	case least > 0 && (err != nil || n < least):
		return message.Errorf("%q is too low:\nHINT: use a number of at least %d, or omit this parameter", value, least)
	case name == "max_connections" && value != "" && (err != nil || n < 20):
		return fmt.Errorf("%q must be a number of at least 20", value)
	}
	return nil
}

// logDirectory returns the absolute log_directory for the user's value dir. It moves relative paths, and paths within
// the data directory, out of the data directory. A clone would otherwise copy the logs, and pg_rewind would replace
// them.
func (s Settings) logDirectory(dir string) string {
	if rel, err := filepath.Rel(s.DataDir, dir); err == nil && filepath.IsLocal(rel) {
		dir = filepath.Base(dir)
	}
	switch {
	case filepath.IsAbs(dir):
		return dir
	case filepath.Clean(dir) == "log": // PostgreSQL's default
		return DefaultLogDirectory(s.LogBase)
	}
	return filepath.Join(DefaultLogDirectory(s.LogBase), dir)
}

// DefaultLogDirectory returns the default log_directory, which is the subdirectory "log" of logBase. Matriarch places
// any other relative log_directory below it, because PostgreSQL's account can create directories there.
func DefaultLogDirectory(logBase string) string { return filepath.Join(logBase, "log") }

// SyncMethodSetting chooses how PostgreSQL flushes the data directory before it recovers from a crash or a backup.
const SyncMethodSetting = "recovery_init_sync_method"

// Managed returns all settings of the configuration file that Matriarch generates, by name. The user's parameters
// override Matriarch's defaults, and the settings that Matriarch reserves override both.
func (s Settings) Managed() map[string]string {
	m := map[string]string{
		"max_connections": strconv.Itoa(defaultMaxConnections),
		"wal_keep_size":   "128MB",
		SyncMethodSetting: "syncfs",

		"password_encryption": "scram-sha-256",

		// There is no tcp_user_timeout, because it would also end the session of a client that pauses its reading.
		"tcp_keepalives_idle":     keepalivesIdle,
		"tcp_keepalives_interval": keepalivesInterval,
		"tcp_keepalives_count":    keepalivesCount,
		// Each check wakes a session that waits for a lock, and log_lock_waits then repeats its message.
		"client_connection_check_interval": "1s",

		"log_destination":   "stderr",
		"logging_collector": "off",
		"log_line_prefix":   "%m [%p] %q%u@%d ",
		"log_lock_waits":    "on",
	}
	for k, v := range s.normalizedParameters() {
		if forbidden[k].why == "" && namePattern.MatchString(k) && (s.StaysStandby || !IsStandbyOnly(k, v)) {
			m[k] = v
		}
	}
	if s.LogBase != "" {
		m["log_directory"] = s.logDirectory(m["log_directory"])
	}
	for name, c := range s.capacities() {
		m[name] = strconv.Itoa(c.resolve(m[name]))
	}
	safe := SafeOverrides(s.Major)
	maps.Copy(m, safe)
	maps.Copy(m, s.fixed())
	if s.Citus && m["cluster_name"] != s.Name {
		m[NodeNameSetting] = s.Name
	}
	if s.ReadOnly {
		m["default_transaction_read_only"] = "on"
	}
	if s.Citus {
		m["shared_preload_libraries"] = citusFirst(m["shared_preload_libraries"])
	}
	return m
}

// citusFirst returns a value of shared_preload_libraries with citus as its first entry. Citus refuses to load after
// another library that installs a planner hook.
func citusFirst(libs string) string {
	out := []string{"citus"}
	for l := range strings.SplitSeq(libs, ",") {
		l = strings.TrimSpace(l)
		if l != "" && strings.Trim(l, `"`) != "citus" {
			out = append(out, l)
		}
	}
	return strings.Join(out, ",")
}

// Minimum returns the lowest value with which Matriarch starts a server, or 0 if the setting has no limit. Only the
// user's parameters can lower it below Matriarch's default, because Matriarch cannot validate ALTER SYSTEM.
func (s Settings) Minimum(name string) int {
	c := s.capacities()[name]
	return min(c.standard, c.resolve(s.normalizedParameters()[name]))
}

// RenderManaged returns the content of the configuration file that Matriarch generates and postgresql.conf includes.
// The settings are sorted by name.
func RenderManaged(s Settings) []byte {
	var b strings.Builder
	b.WriteString("# Generated by Matriarch. Manual changes will be overwritten.\n# Set parameters with 'matriarch " +
		"config set', or in postgresql.parameters of Matriarch's configuration file.\n")
	m := s.Managed()
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if slices.Contains(commandLineOnly, k) && (k != "ident_file" || !s.UsesManagedIdent) {
			continue
		}
		fmt.Fprintf(&b, "%s = %s\n", k, QuoteSetting(m[k]))
	}
	return []byte(b.String())
}

// CommandLine returns the settings to pass on the postgres command line, where neither postgresql.conf nor ALTER SYSTEM
// can override them. They never change while PostgreSQL runs. A wrong value would take the server out of Matriarch's
// control, or let commits return before a standby has them.
func CommandLine(s Settings) []Setting {
	m := s.Managed()
	keys := []string{
		"listen_addresses", "port", "unix_socket_directories", "hba_file", "cluster_name", "wal_level", "hot_standby",
		"wal_log_hints", "recovery_target_timeline", "restart_after_crash", "synchronous_commit",
	}
	var out []Setting
	for _, k := range append(keys, commandLineOnly...) {
		out = append(out, Setting{k, m[k]})
	}
	return out
}

// commandLineOnly lists the settings that are passed on the command line instead of in the managed file. Adding one to
// a file, or removing it, would make PostgreSQL report a pending restart.
var commandLineOnly = []string{
	"ident_file", "data_sync_retry", "ignore_invalid_pages", "recovery_target", "recovery_target_action",
	"recovery_target_inclusive", "recovery_target_lsn", "recovery_target_name",
	"recovery_target_time", "recovery_target_xid",
}
