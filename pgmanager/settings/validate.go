package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// Validator reports what new cluster parameters would change on the server, and whether PostgreSQL accepts them.
type Validator struct {
	host     *host.Host
	sessions *host.Sessions
	files    *Files

	queue validationQueue
}

// NewValidator returns the Validator of a server. The caller must create only one for each server.
func NewValidator(h *host.Host, sessions *host.Sessions, files *Files) *Validator {
	return &Validator{
		host: h, sessions: sessions, files: files, queue: validationQueue{Running: make(chan struct{}, 1)},
	}
}

// These values of Change.When say when a change takes effect.
const (
	AtOnce         = "immediately"
	ForNewSessions = "for new sessions"
	AtRestart      = "after a restart"
)

// Change describes the effect of one changed parameter on this server.
type Change struct {
	Name             string `json:"name"`
	Current          string `json:"current"`                 // the effective value
	New              string `json:"new"`                     // the new value
	Default          bool   `json:"default,omitempty"`       // the parameter is reset, and New is empty
	When             string `json:"when,omitempty"`          // AtOnce, ForNewSessions or AtRestart
	Refused          string `json:"refused,omitempty"`       // why it cannot be set here
	NodeValue        string `json:"node_value,omitempty"`    // the value in the node's file, which takes precedence
	AlterSystemValue string `json:"alter_system,omitempty"`  // the value from ALTER SYSTEM, which takes precedence
	FallbackFile     string `json:"fallback_file,omitempty"` // the file whose value applies after a reset
}

// ValidateParameters reports what the parameters would change on this server. It changes nothing. It returns an error
// for input that fsm.Parameters.Validate refuses; PostgreSQL itself validates the rest. Calls run one at a time, and
// fail if too many are waiting.
func (v *Validator) ValidateParameters(ctx context.Context, next ClusterParameters) ([]Change, error) {
	input := fsm.Parameters{Values: next.Parameters, OnTrial: next.OnTrial, HBA: next.HBA, Ident: next.Ident}
	if err := input.Validate(); err != nil {
		return nil, err
	}
	release, err := v.queue.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	now := v.files.ClusterParameters()
	names := maps.Collect(maps.All(next.Parameters))
	maps.Copy(names, now.Parameters)
	out := []Change{}
	var mappings []Change
	err = v.sessions.WithConn(ctx, "validate the parameters", func(c *pgx.Conn) error {
		for _, name := range slices.Sorted(maps.Keys(names)) {
			was, had := now.Parameters[name]
			is, has := next.Parameters[name]
			if had == has && was == is && now.OnTrial[name] == next.OnTrial[name] {
				continue
			}
			ch, err := v.validateParameter(ctx, c, name, next)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			out = append(out, ch)
		}
		mappings = validateMappings(ctx, c, v.host, now.Ident, next.Ident)
		if err := v.validateMemory(ctx, c, out, next); err != nil {
			return err
		}
		return v.validateStart(ctx, c, out, next)
	})
	if err != nil {
		return nil, err
	}
	rules, err := validateRules(ctx, v.host, now.HBA, next.HBA)
	if err == nil && len(rules) == 0 && !slices.Equal(now.HBA, next.HBA) {
		rules, err = v.describeRuleChange(next.HBA)
	}
	return slices.Concat(out, rules, mappings), err
}

// describeRuleChange returns a Change if new pg_hba.conf lines would not take effect at once. The node's file may
// override them, and an adopted server falls back to the default rules only at its first restart.
func (v *Validator) describeRuleChange(lines []string) ([]Change, error) {
	change := Change{Name: "pg_hba.conf", New: "changed rules", When: AtOnce}
	adoption, err := host.ReadAdoptionRecord(v.host.Config)
	switch {
	case len(v.host.HBA) > 0 && !slices.Equal(v.host.HBA, lines):
		change.NodeValue = "postgresql.hba"
	case adoption.HBAFile != "" && len(lines) == 0:
		change.When = AtRestart
	default:
		return nil, err
	}
	return []Change{change}, err
}

func (v *Validator) validateParameter(
	ctx context.Context, c *pgx.Conn, name string, next ClusterParameters,
) (Change, error) {
	value, set := next.Parameters[name]
	ch := Change{Name: name, New: value, Default: !set}
	_, tried := next.OnTrial[name]
	for own, ownValue := range v.host.Parameters {
		if strings.EqualFold(strings.TrimSpace(own), name) && !tried {
			ch.NodeValue = ownValue
		}
	}
	var context string
	const query = `SELECT context, CASE WHEN source IN ('client', 'session') THEN coalesce(
		(SELECT setting FROM pg_file_settings f WHERE lower(f.name) = $1 ORDER BY seqno DESC LIMIT 1), boot_val)
		ELSE current_setting(name) END FROM pg_settings WHERE lower(name) = $1`
	err := c.QueryRow(ctx, query, name).Scan(&context, &ch.Current)
	unknown := errors.Is(err, pgx.ErrNoRows)
	if err != nil && !unknown {
		return ch, err
	}
	const system = "SELECT coalesce((SELECT setting FROM pg_file_settings WHERE lower(name) = $1 " +
		"AND sourcefile LIKE '%/" + host.AutoConfName + "' ORDER BY seqno DESC LIMIT 1), '')"
	if err := c.QueryRow(ctx, system, name).Scan(&ch.AlterSystemValue); err != nil {
		return ch, err
	}
	ch.When = chooseEffectiveTime(name, context)
	if slices.Contains(pgformat.AgentAppliedSettings, name) { // PostgreSQL itself shows the agent's command.
		ch.Current = v.files.Effective(Desired{}).Parameters[name]
		ch.AlterSystemValue = ""
		ch.When = AtOnce
	}
	if !set {
		ch.FallbackFile, err = v.findFallbackFile(ctx, c, name)
		return ch, err
	}
	ch.Refused = cmp.Or(v.whyForbidden(name, next.Parameters),
		checkInputFile(v.host, name, value))
	if ch.Refused != "" {
		return ch, nil
	}
	if name == "shared_buffers" {
		var bytes uint64
		err := c.QueryRow(ctx, `SELECT CASE WHEN $1 ~ '^[0-9]+$' THEN $1::int8 * current_setting('block_size')::int8
			ELSE pg_size_bytes($1) END`, value).Scan(&bytes)
		if err == nil && bytes > hostMemory() {
			ch.Refused = value + " is more memory than this host has"
			return ch, nil
		}
	}
	if unknown && !strings.Contains(name, ".") {
		ch.Refused = fmt.Sprintf("PostgreSQL %d has no such parameter", v.host.Tools().Version.Major())
		return ch, nil
	}
	libraryPath := cmp.Or(v.host.Parameters["dynamic_library_path"], next.Parameters["dynamic_library_path"])
	hasOtherLibraryDirs := strings.Contains(libraryPath, ":")
	if missing := v.host.Tools().MissingLibraries(name, value); strings.HasSuffix(name, "_preload_libraries") &&
		len(missing) > 0 && !hasOtherLibraryDirs {
		ch.Refused = fmt.Sprintf("%s is not installed on this host", strings.Join(missing, ", "))
		return ch, nil
	}
	if strings.Contains(name, ".") {
		ch.Refused = validateInSession(ctx, c, name, value)
		return ch, nil
	}
	ch.Refused, err = tryParameter(ctx, v.host, name, value)
	return ch, err
}

// chooseEffectiveTime returns the value of Change.When for a parameter with the given pg_settings.context.
func chooseEffectiveTime(name, context string) string {
	switch {
	case context == "postmaster", name == syncCommitSetting: // Matriarch passes the latter on the command line.
		return AtRestart
	case context == "backend", context == "superuser-backend":
		return ForNewSessions
	}
	return AtOnce
}

// findFallbackFile returns the name of the user's configuration file whose value applies if the cluster does not set a
// parameter, or "".
func (v *Validator) findFallbackFile(ctx context.Context, c *pgx.Conn, name string) (file string, err error) {
	s := FromConfig(v.host.Config, Desired{})
	s.Major = v.host.Tools().Version.Major()
	if _, isManaged := s.Managed()[name]; isManaged {
		return "", nil
	}
	err = c.QueryRow(ctx, `SELECT coalesce((SELECT regexp_replace(sourcefile, '.*/', '') FROM pg_file_settings
		WHERE lower(name) = $1 AND sourcefile <> $2 ORDER BY seqno DESC LIMIT 1), '')`,
		name, v.host.ManagedFile()).Scan(&file)
	return file, err
}

// whyForbidden returns why Matriarch refuses the new value of the named parameter, or "" if it accepts the value. The
// map next holds all new parameters.
func (v *Validator) whyForbidden(name string, next map[string]string) string {
	value := next[name]
	if value == "" && !slices.Contains(pgformat.AgentAppliedSettings, name) &&
		v.files.Effective(Desired{}).IsReserved(name) {
		return "Matriarch manages this parameter"
	}
	switch name {
	case "default_transaction_read_only":
		if pgformat.SameValue(value, "on") {
			return "clients would find no server that accepts writes; " +
				"set it for individual roles or databases with ALTER ROLE or ALTER DATABASE"
		}
	case "unix_socket_permissions":
		if n, err := strconv.ParseUint(value, 8, 32); err == nil && n&0o777 != 0o777 {
			return "Matriarch must be able to connect through the Unix socket; " +
				"restrict other users with local lines in pg_hba.conf"
		}
	case "dynamic_library_path":
		if !strings.Contains(value, "$libdir") {
			return "the value must include $libdir, or PostgreSQL cannot find its own libraries and does not start"
		}
	case "log_filename":
		if value == "" || strings.Contains(value, "/") {
			return "the value must be a file name without a directory, " +
				"or the logging collector prevents PostgreSQL from starting; set log_directory instead"
		}
	case "log_file_mode":
		if n, err := strconv.ParseUint(value, 8, 32); err == nil && n&0o600 != 0o600 {
			return "the mode must let the owner read and write the log files, or PostgreSQL cannot restart"
		}
	case "superuser_reserved_connections", "reserved_connections", "max_connections":
		if kept, most := v.reservedConnections(next); kept >= most {
			return fmt.Sprintf("reserved connections (%d) must be fewer than max_connections (%d), "+
				"or PostgreSQL does not start", kept, most)
		}
	}
	s := FromConfig(v.host.Config, Desired{})
	s.Parameters = map[string]string{name: value}
	if n, ok := next["max_connections"]; ok { // Other limits depend on it.
		s.Parameters["max_connections"] = n
	}
	if err := s.ValidateParameter(name); err != nil {
		return err.Error()
	}
	return checkAgainstHost(v.host, name, value)
}

// reservedConnections returns the number of reserved connections and max_connections under the given parameters.
func (v *Validator) reservedConnections(next map[string]string) (kept, most int) {
	s := FromConfig(v.host.Config, Desired{Cluster: ClusterParameters{Parameters: next}}).Managed()
	number := func(name string, std int) int {
		if n, err := strconv.Atoi(s[name]); err == nil {
			return n
		}
		return std
	}
	kept = number("superuser_reserved_connections", 3) + number("reserved_connections", 0)
	return kept, number("max_connections", 100)
}

// validateInSession validates an extension's parameter by setting it in a transaction that is rolled back. It returns
// PostgreSQL's error message, or "" if the value is valid or cannot be tested in a session.
func validateInSession(ctx context.Context, c *pgx.Conn, name, value string) string {
	tx, err := c.Begin(ctx)
	if err != nil {
		return ""
	}
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, "SELECT set_config($1, $2, true)", name, value)
	const notNow = "55P02" // only a start or a reload changes it
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && pgErr.Code != notNow {
		return pgErr.Message
	}
	return ""
}

// validateStart tests changed parameters by starting a temporary server with them. It sets the field Refused of each
// change that prevents the start. A change is not refused for an error that also occurs without that change.
func (v *Validator) validateStart(ctx context.Context, c *pgx.Conn, changes []Change, next ClusterParameters) error {
	const runsIt = "ssl_passphrase_command" // A validation must not run this command.
	names, conf := []string{}, map[string]string{}
	for _, ch := range changes {
		value, set := next.Parameters[ch.Name]
		if ch.Name == runsIt || !isReloadable.MatchString(ch.Name) {
			continue
		}
		names = append(names, ch.Name)
		if set && ch.Refused == "" {
			conf[ch.Name] = value
		}
	}
	if len(conf) == 0 {
		return nil
	}
	asked := maps.Clone(conf)
	rows, _ := c.Query(ctx, `SELECT name, setting FROM pg_settings
		WHERE context = 'sighup' AND name ~ '^ssl' AND NOT name = ANY($1)`, names)
	var name, value string
	if _, err := pgx.ForEachRow(rows, []any{&name, &value},
		func() error { conf[name] = value; return nil }); err != nil {
		return err
	}
	why, err := trialStart(ctx, v.host, conf)
	if err != nil || why == "" {
		return err
	}
	for i, ch := range changes {
		if _, ok := asked[ch.Name]; !ok {
			continue
		}
		without := maps.Clone(conf)
		delete(without, ch.Name)
		other, err := trialStart(ctx, v.host, without)
		if err != nil {
			return err
		}
		if other != why {
			changes[i].Refused = "PostgreSQL would not start with this value: " + why
		}
	}
	return nil
}

// maxValidations is how many validations may run or wait on one node. It exceeds a client's number of retries after a
// conflict, which bounds how many concurrent changes can all succeed.
const maxValidations = 64

// validationQueue lets one validation run at a time, because each holds a superuser's session and starts programs.
type validationQueue struct {
	Running chan struct{} // holds one token while a validation runs
	callers atomic.Int32
}

// acquire waits until no other validation runs. The caller must call release unless there is an error.
func (q *validationQueue) acquire(ctx context.Context) (release func(), err error) {
	if q.callers.Add(1) > maxValidations {
		q.callers.Add(-1)
		return nil, message.Errorf("too many parameter validations are queued on this node:\nHINT: try again later")
	}
	select {
	case q.Running <- struct{}{}:
		return func() { <-q.Running; q.callers.Add(-1) }, nil
	case <-ctx.Done():
		q.callers.Add(-1)
		return nil, fmt.Errorf("gave up waiting for another parameter validation to finish: %w", context.Cause(ctx))
	}
}

// namesInputFile matches the parameters whose value is a file that PostgreSQL reads to its end.
var namesInputFile = regexp.MustCompile(`^(ssl_.*_file|krb_server_keyfile)$`)

// checkInputFile returns why the file that a parameter such as ssl_cert_file names is unsafe for PostgreSQL to read: it
// is not a regular file, or too large. Otherwise it returns "". A missing file is accepted, because PostgreSQL may not
// need it.
func checkInputFile(h *host.Host, name, value string) string {
	if value == "" || !namesInputFile.MatchString(name) {
		return ""
	}
	_, err := h.ReadConfFile(host.ResolvePath(h.DataDir, strings.TrimPrefix(value, "FILE:")))
	if errors.Is(err, osuser.ErrNotRegular) || errors.Is(err, osuser.ErrTooLarge) {
		return fmt.Sprintf("the value must name a regular file of at most %d MB", host.MaxConfSize>>20)
	}
	return ""
}
