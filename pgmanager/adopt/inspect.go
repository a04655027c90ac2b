package adopt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
)

// Adopter brings an existing PostgreSQL server under Matriarch's management. It can also release a managed server, so
// that the server runs without Matriarch.
type Adopter struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	Data     *datadir.Dir
	Files    *settings.Files
	WAL      *pgwal.Dir

	Credentials *host.Credentials

	// Login has the libpq options with which psql logs in to the running server as a superuser. The defaults are the
	// server's Unix socket, and the name of PostgreSQL's OS user.
	Login         pgformat.Conninfo
	AllowsStandby bool // Inspect accepts a running standby
}

// Adoption describes an existing PostgreSQL server that Matriarch can take over. Adopter.Inspect returns it.
type Adoption struct {
	// IsPromoting means that Adopter.Promote has passed the point of no return, but Adopter.Adopt has not completed.
	IsPromoting bool

	Running    bool
	IsStandby  bool // see Adopter.AllowsStandby; Timeline may then be out of date
	Timeline   fsm.Timeline
	ConfigFile string            // the path of postgresql.conf
	HBAFile    string            // the path of pg_hba.conf
	IdentFile  string            // the path of pg_ident.conf
	SocketDir  string            // the first entry of unix_socket_directories; empty if it is unusable
	Port       int               // the port that the server listens on or is configured for
	HBA        []string          // the pg_hba.conf lines for clients, without comments; never empty
	Ident      []string          // the mappings in pg_ident.conf
	Parameters map[string]string // the server's existing settings that all members of its group will get
	Notes      []string          // notices for the operator, one sentence each
	TLS        TLSFiles          // the server's certificate, if it uses one

	Slots    []fsm.Slot        // the slots that are not temporary; those of a stopped server have only a name
	Changes  []ParameterChange // the parameters that have another value under Matriarch, sorted by name
	Dropped  []string          // the configured parameters that stay only in this host's files
	Refusals map[string]string // by parameter name, why the adoption would lose something that the operator has set

	timelineIsCurrent bool              // the control file has the current timeline
	configured        map[string]string // the settings from the configuration files and the command line
	effective         map[string]string // the values in use, with their units
}

// ListConfigured returns the names of the parameters that the server's files or its command line set.
func (a Adoption) ListConfigured() []string {
	return slices.Sorted(maps.Keys(a.configured))
}

// LoadsCitus reports whether the server's shared_preload_libraries includes Citus.
func (a Adoption) LoadsCitus() bool {
	return slices.ContainsFunc(strings.Split(a.configured["shared_preload_libraries"], ","), func(library string) bool {
		return strings.TrimSuffix(filepath.Base(strings.Trim(library, `" `)), ".so") == "citus"
	})
}

// TLSFiles holds the paths of the TLS files that a server used before it was adopted.
type TLSFiles struct{ CertFile, KeyFile, CAFile, CRLFile string }

// findTLSFiles returns the paths of the certificate files in the server's parameters, resolved against the data
// directory. If PostgreSQL's OS account cannot read one of the files, it returns an error. The server cannot be using
// such a file, and the agent must not use root's permissions to reveal the file to that account.
func (ad *Adopter) findTLSFiles(values map[string]string) (TLSFiles, error) {
	t := TLSFiles{values["ssl_cert_file"], values["ssl_key_file"], values["ssl_ca_file"], values["ssl_crl_file"]}
	for _, file := range []*string{&t.CertFile, &t.KeyFile, &t.CAFile, &t.CRLFile} {
		if *file == "" {
			continue
		}
		*file = host.ResolvePath(ad.Host.DataDir, *file)
		if err := ad.CheckFile(*file); err != nil {
			return TLSFiles{}, err
		}
	}
	return t, nil
}

// Inspect examines an existing data directory, and its server if that is running, in preparation for Adopt. It changes
// nothing. An error explains why the directory cannot be adopted, and how to fix that.
func (ad *Adopter) Inspect(ctx context.Context) (_ Adoption, err error) {
	defer errutil.WrapResult(&err, "cannot adopt data directory %s", ad.Host.DataDir)
	if err := ad.Host.CheckDataDir(); err != nil {
		return Adoption{}, err
	}
	c, err := ad.Host.ControlData(ctx)
	if err != nil {
		return Adoption{}, err
	}
	a := Adoption{Timeline: c.LastTimeline(), timelineIsCurrent: true}
	_, a.Running = ad.Host.Postmaster.Running()
	a.IsPromoting = ad.Host.Exists(ad.Host.DataPath(promotionMarker)) && !ad.Host.HasStandbySignal()
	if err := ad.checkAdoptable(c, a); err != nil {
		return a, err
	}
	var s map[string]string
	if a.Running {
		s, err = ad.inspectRunning(ctx, &a)
	} else {
		s, err = ad.inspectStopped(ctx, &a)
	}
	if err != nil {
		return a, err
	}
	a.HBA, err = settings.ReadClientRules(ad.Host.Account, a.HBAFile)
	if err != nil {
		return a, err
	}
	a.Parameters, a.IdentFile = ad.selectKeptParameters(s, a.configured), s["ident_file"]
	a.Ident, err = settings.ReadIdentMaps(ad.Host.Account, a.IdentFile)
	if err != nil {
		return a, err
	}
	a.Refusals = map[string]string{}
	ad.compareParameters(&a)
	ad.inspectTLS(&a, s)
	if err := a.CheckCitusNodeConninfo(); err != nil && ad.Host.Citus {
		a.Refusals["citus.node_conninfo"] = err.Error()
	}
	a.Notes = slices.Concat(a.Notes, ad.describeAdoption(a, s), ad.describeRewindLimits(c))
	return a, nil
}

// checkAdoptable returns an error if the data directory is a standby, has a different system identifier than the group,
// or is an unfinished clone or rewind.
func (ad *Adopter) checkAdoptable(c pgformat.ControlData, a Adoption) error {
	standby := ad.Host.HasStandbySignal() || ad.Host.Exists(ad.Host.DataPath("recovery.signal"))
	if !a.Running {
		standby = standby || c.State == "shut down in recovery" || c.State == "in archive recovery"
	}
	l, err := ad.State.Read()
	switch {
	case err != nil:
		return err
	case standby && !a.IsPromoting && (!a.Running || !ad.AllowsStandby):
		return errStandby
	case ad.Host.SystemID != "" && ad.Host.SystemID != c.SystemID:
		return fmt.Errorf("%w: its system identifier is %s, expected %s",
			host.ErrForeignCluster, c.SystemID, ad.Host.SystemID)
	case l.Unfinished != nil:
		return fmt.Errorf("%w (%s)", host.ErrUnfinished, l.Unfinished.Kind)
	}
	return nil
}

var errStandby = message.Errorf("the server is a standby:" +
	"\nHINT: adopt its primary first, and start this server for 'matriarch join --adopt'; --promote needs a running " +
	"standby too")

// inspectedSettings lists the PostgreSQL settings that Inspect reads to find the server's files and to check whether
// standbys can connect. Inspect also reads the settings that adjustableSettings returns.
var inspectedSettings = []string{
	"config_file", "hba_file", "ident_file", "port", "unix_socket_directories", "listen_addresses", "wal_level",
	"max_wal_senders", "max_replication_slots", "shared_preload_libraries", "synchronous_standby_names",
	"ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file",
}

// adjustableSettings returns the names of the settings for which Matriarch sets a default that the user may override.
func (ad *Adopter) adjustableSettings() []string {
	base := pgformat.Settings{Citus: ad.Host.Citus}
	var out []string
	for name, v := range base.Managed() {
		base.Parameters = map[string]string{name: v}
		// Citus settings are fixed, and unknown to a stopped server.
		if base.Validate() == nil && pgformat.WhyForbidden(name) == "" && !strings.HasPrefix(name, "citus.") {
			out = append(out, name)
		}
	}
	return out
}

// inspectStopped reads the settings that a stopped server would have at its next start, and fills in the Adoption.
func (ad *Adopter) inspectStopped(ctx context.Context, a *Adoption) (map[string]string, error) {
	a.ConfigFile = ad.findConfigFile()
	if a.ConfigFile == "" {
		return nil, message.Errorf("postgresql.conf was not found:"+
			"\nHINT: start PostgreSQL once, or create a symbolic link to the file at %s",
			ad.Host.DataPath("postgresql.conf"))
	}
	s, err := ad.readSettings(ctx, a.ConfigFile, append(ad.adjustableSettings(), inspectedSettings...))
	if err != nil {
		return nil, err
	}
	a.configured, err = ad.readConfiguredSettings(ctx, a.ConfigFile, s)
	if err != nil {
		return nil, err
	}
	a.effective, err = ad.readManagedValues(ctx, *a, s)
	if err != nil {
		return nil, err
	}
	slots, err := ad.Host.Account.ReadDir(ad.Host.DataPath("pg_replslot"))
	if err != nil {
		return nil, fmt.Errorf("could not list the replication slots: %w", err)
	}
	for _, slot := range slots {
		a.Slots = append(a.Slots, fsm.Slot{Name: slot.Name()})
	}
	a.HBAFile = s["hba_file"]
	a.Port, _ = strconv.Atoi(s["port"])
	first, _, _ := strings.Cut(s["unix_socket_directories"], ",")
	first = strings.Trim(strings.TrimSpace(first), `"`)
	if first != "" {
		a.SocketDir, err = ad.adoptSocketDir(first)
		if err != nil {
			a.Notes = append(a.Notes, fmt.Sprintf("the server's socket directory %s cannot be reused: %v; "+
				"Matriarch uses its default unless you set postgresql.socket_dir", first, err))
		}
	}
	return s, nil
}

// readSettings runs "postgres -C" to read the values that the named settings would have after a start with the given
// configuration file.
func (ad *Adopter) readSettings(ctx context.Context, file string, names []string) (map[string]string, error) {
	s := map[string]string{}
	for _, name := range names {
		args := append([]string{"-D", ad.Host.DataDir}, host.ConfigArgs(ad.Host.DataDir, file)...)
		out, err := ad.Host.RunTool(ctx, "postgres", append(args, "-C", name)...)
		if err != nil {
			return nil, message.Errorf("could not read parameter %s: %w;\nHINT: correct the file %s", name, err, file)
		}
		s[name] = strings.TrimSuffix(string(out), "\n")
	}
	return s, nil
}

// findConfigFile looks for postgresql.conf at the configured path, and then in postmaster.opts. It returns "" if the
// file is not found.
func (ad *Adopter) findConfigFile() string {
	if ad.Host.Exists(ad.Host.ConfigFile()) {
		return ad.Host.ConfigFile()
	}
	b, err := ad.Host.ReadSmallFile(ad.Host.DataPath("postmaster.opts"))
	if err != nil {
		return ""
	}
	dir := false
	for word := range strings.FieldsSeq(string(b)) {
		word = strings.Trim(word, `"`)
		name, path, _ := strings.Cut(strings.TrimPrefix(word, "--"), "=")
		ok := name == "config_file" || name == "config-file"
		if dir {
			path, ok = filepath.Join(word, "postgresql.conf"), true
		}
		path = settings.ResolveUserConf(ad.Host, path)
		if ok && ad.Host.Exists(path) {
			return path
		}
		dir = word == "-D"
	}
	return ""
}

// inspectSQL describes a running server. In the object "own", a later key replaces an earlier one. The values in the
// files replace those of pg_settings, which hides every parameter that this session overrides, and shows 0 for the TCP
// parameters over a Unix socket.
const inspectSQL = `SELECT json_build_object('in_recovery', pg_is_in_recovery(),
	'timeline', ` + host.CurrentTimelineSQL + `,
	'bad_lines', (SELECT array_agg(line_number ORDER BY line_number) FROM pg_hba_file_rules WHERE type IS NULL),
	'settings', (SELECT json_object_agg(name, setting) FROM pg_settings WHERE name = ANY (%s::text[])),
	'slots', (SELECT json_agg(json_build_object('name', slot_name, 'type', slot_type, 'database', database,
		'plugin', plugin) ORDER BY slot_name) FROM pg_replication_slots WHERE NOT temporary),
	'effective', (SELECT json_object_agg(lower(name), CASE WHEN source = 'client' OR setting = '(disabled)'
		THEN coalesce((SELECT f.setting FROM pg_file_settings f WHERE applied AND lower(f.name) = lower(s.name)
			LIMIT 1), boot_val) ELSE current_setting(name) END) FROM pg_settings s),
	'own', (SELECT json_object_agg(name, value ORDER BY precedence) FROM (
		SELECT lower(name), current_setting(name), CASE source WHEN 'command line' THEN 3 ELSE 1 END
		FROM pg_settings WHERE source IN ('configuration file', 'command line')
		UNION ALL SELECT lower(name), setting, 2 FROM pg_file_settings WHERE applied) s (name, value, precedence)));
`

// inspectRunning queries the settings of a running server.
func (ad *Adopter) inspectRunning(ctx context.Context, a *Adoption) (map[string]string, error) {
	if err := ad.findSocket(a); err != nil {
		return nil, err
	}
	if a.Port != ad.Host.Port {
		return nil, message.Errorf("the running server listens on port %d, not %d:"+
			"\nHINT: specify port %d in --pg-listen", a.Port, ad.Host.Port, a.Port)
	}
	var ans struct {
		InRecovery bool              `json:"in_recovery"`
		Timeline   fsm.Timeline      `json:"timeline"`
		BadLines   []int             `json:"bad_lines"`
		Settings   map[string]string `json:"settings"`
		Slots      []fsm.Slot        `json:"slots"`
		Effective  map[string]string `json:"effective"`
		Own        map[string]string `json:"own"`
	}
	// Check for a superuser first, because only a superuser may set Matriarch's usual session settings.
	super, err := ad.Psql(ctx, *a, map[string]string{"role": "none", "local_preload_libraries": ""},
		"SHOW is_superuser;\n")
	if err != nil {
		return nil, ad.loginError(err)
	}
	if super != "on" {
		return nil, message.Errorf("role %s of the running server is not a superuser:"+
			"\nHINT: run ALTER ROLE %s SUPERUSER as a superuser, or stop the server before adopting it",
			ad.loginRole(), pgformat.QuoteIdent(ad.loginRole()))
	}
	names := append(ad.adjustableSettings(), inspectedSettings...)
	out, err := ad.Psql(ctx, *a, ad.Host.SessionSettings("psql"),
		fmt.Sprintf(inspectSQL, pgformat.QuoteLiteral("{"+strings.Join(names, ",")+"}")))
	if err == nil {
		err = json.Unmarshal([]byte(out), &ans)
	}
	if err != nil {
		return nil, fmt.Errorf("could not query the running server: %w", err)
	}
	a.configured = ans.Own
	a.effective = ans.Effective
	a.Slots = ans.Slots
	a.IsStandby = ans.InRecovery
	a.ConfigFile, a.HBAFile = settings.ResolveUserConf(ad.Host, ans.Settings["config_file"]), ans.Settings["hba_file"]
	if a.IsStandby && !ad.AllowsStandby {
		return nil, errStandby
	}
	if len(ans.BadLines) > 0 {
		return nil, message.Errorf("%s has errors in lines %v, so PostgreSQL cannot reload it:"+
			"\nHINT: correct these lines", a.HBAFile, ans.BadLines)
	}
	if !a.IsStandby {
		a.Timeline, a.timelineIsCurrent = ans.Timeline, a.Timeline == ans.Timeline
	}
	return ans.Settings, nil
}

func (ad *Adopter) findSocket(a *Adoption) error {
	p, err := ad.Host.Postmaster.ReadPidFile(ad.Host.DataDir)
	if err != nil {
		return fmt.Errorf("could not check whether PostgreSQL is running: %w", err)
	}
	if p.Port == 0 {
		return message.Errorf("PostgreSQL is still starting up:" +
			"\nHINT: wait until it accepts connections, then try again")
	}
	if p.SocketDir == "" || strings.HasPrefix(p.SocketDir, "@") {
		return message.Errorf("the running server has no Unix socket:" +
			"\nHINT: set unix_socket_directories and restart the server, or stop the server before adopting it")
	}
	a.Port = p.Port
	a.SocketDir, err = ad.adoptSocketDir(p.SocketDir)
	if err != nil {
		return message.Errorf("the first directory in unix_socket_directories is unusable:"+
			"\nDETAIL: %w;"+
			"\nHINT: change the parameter and restart the server, or stop the server before adopting it", err)
	}
	return nil
}

func (ad *Adopter) loginRole() string { return cmp.Or(ad.Login["user"], ad.Host.Account.Name) }

func (ad *Adopter) loginError(err error) error {
	if ad.Login != nil {
		return fmt.Errorf("could not log in to the running server as %s: %w; nothing was changed", ad.loginRole(), err)
	}
	role := pgformat.QuoteIdent(ad.Host.Account.Name)
	err = message.Errorf("could not log in to the running server as its OS user:\nDETAIL: %w; nothing was changed;"+
		"\nHINT: first, as a superuser on the primary, run CREATE ROLE %s SUPERUSER LOGIN", err, role)
	err = message.Errorf("%w;\nHINT: then, on this server, add 'local %s %s peer' at the top of pg_hba.conf, and run "+
		"SELECT pg_reload_conf()", err, host.MaintenanceDB, role)
	return message.Errorf("%w;\nHINT: or, unless the server is a standby, stop the server before adopting it", err)
}

// Psql runs SQL with psql on the running server that is being adopted, logged in as ad.Login specifies. It stops at
// the first error, and returns the output without column names.
func (ad *Adopter) Psql(ctx context.Context, a Adoption, settings map[string]string, sql string) (string, error) {
	return ad.psqlIn(ctx, a, host.MaintenanceDB, settings, sql)
}

func (ad *Adopter) psqlIn(
	ctx context.Context, a Adoption, database string, settings map[string]string, sql string,
) (string, error) {
	if !ad.Host.Exists(ad.Host.Tools().Path("psql")) {
		return "", message.Errorf("%s is missing:\nHINT: install PostgreSQL's client package of the same version",
			ad.Host.Tools().Path("psql"))
	}
	env := []string{"PGOPTIONS=" + pgformat.Options(settings)}
	if ad.Login["sslpassword"] != "" { // libpq has no environment variable for this option.
		return "", errors.New("sslpassword is not supported: store the client's key without a passphrase")
	}
	login := pgformat.Conninfo{}
	maps.Copy(login, ad.Login)
	login["host"], login["port"] = cmp.Or(login["host"], a.SocketDir), cmp.Or(login["port"], strconv.Itoa(a.Port))
	login["user"], login["dbname"] = ad.loginRole(), database
	if login["password"] != "" { // Every account can read the arguments of a process.
		env = append(env, "PGPASSWORD="+login["password"])
	}
	delete(login, "password")
	delete(login, "options") // It would replace PGOPTIONS.
	out, err := ad.Host.Run(ctx, host.Command{Name: "psql", Stdin: sql, Env: env, Args: []string{
		"-X", "-q", "-A", "-t", "-w", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse", "-v", "SHOW_CONTEXT=never",
		"-d", login.String(),
	}})
	return strings.TrimSpace(string(out)), err
}
