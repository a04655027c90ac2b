package pgconf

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
)

// Settings is everything that the managed configuration file depends on.
type Settings struct {
	Name            string // cluster_name, shown in process titles
	Major           int    // version of PostgreSQL; 0: any, so that only settings that every version knows are written
	Host            string // address under which other nodes reach this PostgreSQL
	Port            int    // TCP port, also part of the socket's name
	ListenAddresses string // as listen_addresses; empty means Host and loopback are up to the caller
	SocketDir       string // directory of the Unix socket
	DataDir         string // data directory; empty: not known
	LogBase         string // see DefaultLogDirectory; if empty, log_directory stays as it is
	HBAFile         string // absolute path of the generated pg_hba file
	IdentFile       string // and of the generated pg_ident file
	// the server uses IdentFile or has yet to start; the managed file then names it too, for a start by hand
	UsesManagedIdent bool
	SyncNames        string            // as SyncNames renders it; empty for none
	PrimaryConninfo  string            // empty for a node without upstream
	PrimarySlotName  string            // empty for none
	Citus            bool              // load Citus and set what it needs
	Databases        int               // Citus databases; each needs four more worker processes
	LinkGeneration   uint64            // another value makes Citus' sessions give up their connections to other nodes
	TLS              *TLS              // nil leaves PostgreSQL's ssl to the user
	Security         Security          // how Citus reaches other nodes
	ReadOnly         bool              // transactions begin read-only, but for sessions that say otherwise
	ArchiveCommand   string            // archive_command, which passes WAL to the agent; empty if WAL is not archived
	RestoreCommand   string            // restore_command of a standby that is missing WAL; empty if it only streams
	NoStream         bool              // the standby gets all WAL by Fetch
	Parameters       map[string]string // the user's own; Validate tells which are refused
}

const (
	defaultMaxConnections = 200
	minSenders            = 10
	minSlots              = 16
	minWorkers            = 16

	// Citus compares the text of its links' conninfo, so the number that asks for new ones goes where it does no harm:
	// into the seconds before an idle connection is probed.
	keepalivesIdle = 60
	linksRange     = 600
)

// forbidden lists the settings that a user may not set, because they name files or targets that Matriarch chooses, or
// endanger the data. If a user's file has one anyway, for instance on an adopted server, safe overrides it.
var forbidden = map[string]struct {
	why    string
	safe   *string // nil: none is needed, or none is possible
	before int     // the first major version that does not know it; 0: all do
	from   int     // the first that does
}{
	"config_file":       {why: "it is chosen by the manager's config_file"},
	"data_directory":    {why: "it is chosen by the manager's data_dir"},
	"include":           {why: "put includes into postgresql.conf"},
	"include_dir":       {why: "put includes into postgresql.conf"},
	"include_if_exists": {why: "put includes into postgresql.conf"},
	"fsync":             {why: "without it a crash loses acknowledged writes", safe: new("on")},
	"full_page_writes":  {why: "without it a crash can tear pages, and pg_rewind refuses", safe: new("on")},
	"data_sync_retry": {
		why: "after a failed write to the disk PostgreSQL would go on without what was lost", safe: new("off"),
	},
	"archive_library":            {why: "Matriarch archives WAL with archive_command", safe: new(""), from: 15},
	"promote_trigger_file":       {why: "only the manager promotes", safe: new(""), before: 16},
	"recovery_target":            {why: "a standby has to follow to the end", safe: new("")},
	"recovery_target_action":     {why: "a standby has to follow to the end", safe: new("pause")},
	"recovery_target_inclusive":  {why: "a standby has to follow to the end", safe: new("on")},
	"recovery_target_lsn":        {why: "a standby has to follow to the end", safe: new("")},
	"recovery_target_name":       {why: "a standby has to follow to the end", safe: new("")},
	"recovery_target_time":       {why: "a standby has to follow to the end", safe: new("")},
	"recovery_target_xid":        {why: "a standby has to follow to the end", safe: new("")},
	"allow_in_place_tablespaces": {why: "clones would share them", safe: new("off"), from: 15},
	"zero_damaged_pages":         {why: "it destroys data silently", safe: new("off")},
	"ignore_checksum_failure":    {why: "it spreads damaged data", safe: new("off")},
	"ignore_invalid_pages":       {why: "it hides that a standby lacks data", safe: new("off")},
}

// WhyForbidden says why a user may not set a parameter. It returns an empty string for any other parameter.
func WhyForbidden(name string) string { return forbidden[name].why }

// SafeOverrides returns the settings that override the user's files.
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

// fixed are the settings that Matriarch writes and the user may not, apart from those of TLS and Citus.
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
	if s.NoStream { // each attempt asks the repository
		m["wal_retrieve_retry_interval"] = "5s"
	}
	if s.TLS != nil {
		m["ssl"], m["ssl_cert_file"], m["ssl_key_file"], m["ssl_ca_file"] = "on", s.TLS.Server.Cert, s.TLS.Server.Key, s.TLS.CAFile
		m["ssl_crl_file"] = s.TLS.CRLFile
	}
	if s.Citus {
		m["citus.node_connection_timeout"] = "5s"
		m["citus.metadata_sync_retry_interval"] = "500ms"
		m["citus.metadata_sync_interval"] = "2s" // after a change of a primary the next one waits for it
		m["citus.recover_2pc_interval"] = "-1"
		m["citus.local_hostname"] = s.Host
		m["citus.node_conninfo"] = s.nodeConninfo()
	}
	return m
}

// IsReserved reports whether a setting is Matriarch's own, whatever the user's parameters say.
func (s Settings) IsReserved(name string) bool {
	_, ok := s.fixed()[name]
	return ok || slices.Contains(commandLineOnly, name)
}

// discardWAL is an archive_command that lets PostgreSQL recycle its WAL.
const discardWAL = "true"

// AgentAppliedSettings are the settings that the agent applies in place of PostgreSQL: they say how the agent archives and fetches
// WAL.
var AgentAppliedSettings = []string{"archive_mode", "archive_command", "restore_command"}

// nodeConninfo is how Citus reaches the other nodes; user, host and port are not among the keywords it allows.
func (s Settings) nodeConninfo() string {
	how := "sslmode=prefer"
	if s.Security.UsesCertificates() && s.TLS != nil {
		how = s.TLS.ClientConninfo(s.TLS.Superuser).String()
	}
	return fmt.Sprintf("%s keepalives_idle=%d", how, keepalivesIdle+s.LinkGeneration%linksRange)
}

// conflictsWithManaged reports whether a setting must be removed from postgresql.auto.conf.
func conflictsWithManaged(name string) bool {
	if _, ok := forbidden[name]; ok {
		return true
	}
	_, ok := Settings{TLS: &TLS{}, Citus: true}.fixed()[name]
	return ok || name == "shared_preload_libraries"
}

// minimums returns the defaults that the user may raise but not lower.
func (s Settings) minimums() map[string]int {
	m := map[string]int{"max_wal_senders": minSenders, "max_replication_slots": minSlots, "max_worker_processes": minWorkers}
	if s.Citus {
		m["max_worker_processes"] = minWorkers + 4*max(s.Databases, 1)
		m["max_prepared_transactions"] = 2 * s.maxConnections()
	}
	return m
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
	for _, k := range slices.Sorted(maps.Keys(s.Parameters)) { // one name in two spellings must not take turns
		m[strings.ToLower(strings.TrimSpace(k))] = s.Parameters[k]
	}
	return m
}

var namePattern = regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)?$`)

// Validate refuses the user's parameters that Matriarch sets itself or that would break one of its guarantees. It
// returns one error for each such parameter.
func (s Settings) Validate() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(s.normalizedParameters())) {
		if !namePattern.MatchString(name) {
			errs = append(errs, fmt.Errorf("parameter %q: not the name of a PostgreSQL setting", name))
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
	least, hasFloor := s.minimums()[name]
	n, err := strconv.Atoi(value)
	switch {
	case strings.ContainsRune(value, 0):
		return errors.New("its value contains a zero byte")
	case forbidden[name].why != "":
		return fmt.Errorf("may not be set: %s; remove it", forbidden[name].why)
	case isFixed && !SameValue(fixed, value) && !slices.Contains(AgentAppliedSettings, name):
		// An equal value is accepted, because users bring it along from their former tools.
		return errors.New("Matriarch sets it itself; remove it") //nolint:staticcheck // The text begins with a name.
	case hasFloor && (err != nil || n < least):
		return fmt.Errorf("%q is too low here; want a number from %d, or remove it", value, least)
	case name == "max_connections" && value != "" && (err != nil || n < 20):
		return fmt.Errorf("%q: want a number from 20", value)
	}
	return nil
}

// logDirectory keeps the log out of the data directory: a clone would copy it, and a rewind replace it.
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

// DefaultLogDirectory returns the default log_directory, given Settings.LogBase. Any other relative log_directory lies
// within it, where PostgreSQL's account can create directories itself.
func DefaultLogDirectory(logBase string) string { return filepath.Join(logBase, "log") }

// Managed returns every setting of the managed file by name: defaults, the user's parameters over them, Matriarch's own
// over both.
func (s Settings) Managed() map[string]string {
	m := map[string]string{
		"max_connections": strconv.Itoa(defaultMaxConnections),
		"wal_keep_size":   "128MB",

		"password_encryption": "scram-sha-256",

		"log_destination":   "stderr",
		"logging_collector": "off",
	}
	for k, v := range s.normalizedParameters() {
		if forbidden[k].why == "" && namePattern.MatchString(k) {
			m[k] = v
		}
	}
	if s.LogBase != "" {
		m["log_directory"] = s.logDirectory(m["log_directory"])
	}
	for k, n := range s.minimums() {
		if v, err := strconv.Atoi(m[k]); err != nil || v < n {
			m[k] = strconv.Itoa(n)
		}
	}
	safe := SafeOverrides(s.Major)
	maps.Copy(m, safe)
	maps.Copy(m, s.fixed())
	if s.ReadOnly {
		m["default_transaction_read_only"] = "on"
	}
	if s.Citus {
		m["shared_preload_libraries"] = citusFirst(m["shared_preload_libraries"])
	}
	return m
}

// citusFirst puts Citus before the user's libraries: it refuses to load behind another library that hooks the planner.
func citusFirst(libs string) string {
	out := []string{"citus"}
	for l := range strings.SplitSeq(libs, ",") {
		if l = strings.TrimSpace(l); l != "" && strings.Trim(l, `"`) != "citus" {
			out = append(out, l)
		}
	}
	return strings.Join(out, ",")
}

// Minimum returns the lowest value that Matriarch accepts for a setting, or 0 if there is no limit.
func (s Settings) Minimum(name string) int { return s.minimums()[name] }

// RenderManaged renders the file that postgresql.conf includes, in a stable order.
func RenderManaged(s Settings) []byte {
	var b strings.Builder
	b.WriteString("# Written by Matriarch; changes are overwritten. Set parameters in Matriarch's configuration.\n")
	m := s.Managed()
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if slices.Contains(commandLineOnly, k) && (k != "ident_file" || !s.UsesManagedIdent) {
			continue
		}
		fmt.Fprintf(&b, "%s = %s\n", k, QuoteSetting(m[k]))
	}
	return []byte(b.String())
}

// CommandLine returns the settings for the start command, where neither postgresql.conf nor ALTER SYSTEM can override
// them. They never change while PostgreSQL runs, and a wrong value would take the server out of the manager's control
// or let commits return before a standby has them.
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

// commandLineOnly are the settings that only the start command gives. In a file, adding or removing one would mark a
// restart as pending.
var commandLineOnly = []string{
	"ident_file", "data_sync_retry", "ignore_invalid_pages", "recovery_target", "recovery_target_action",
	"recovery_target_inclusive", "recovery_target_lsn", "recovery_target_name",
	"recovery_target_time", "recovery_target_xid",
}
