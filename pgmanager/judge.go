package pgmanager

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Given is what operators have set for the whole cluster, or a part of it. The node's own configuration stands above.
type Given struct {
	Parameters map[string]string `json:"parameters,omitempty"` // names in lower case
	HBA        []string          `json:"hba,omitempty"`        // lines of pg_hba.conf for clients
	Ident      []string          `json:"ident,omitempty"`      // lines of pg_ident.conf, beside those of the node's file
	Tried      map[string]string `json:"tried,omitempty"`      // those of Parameters that stand above the node's own configuration
	Revision   uint64            `json:"revision,omitempty"`   // that this came with

	ClosedByDefault bool `json:"closed_by_default,omitempty"` // see pgconf.HBA

	// These fields identify the replicated state that the values come from.
	Node        fsm.NodeID `json:"node,omitempty"`
	Incarnation uint64     `json:"incarnation,omitempty"`
	Index       uint64     `json:"index,omitempty"`
}

// olderThan reports whether g comes from an older state than o, or from no state at all.
func (g Given) olderThan(o Given) bool {
	switch {
	case g.Node != "" && g.Node != o.Node:
		return false
	case g.Incarnation != o.Incarnation:
		return g.Incarnation < o.Incarnation
	}
	return g.Index < o.Index || g.Revision < o.Revision
}

func (g Given) equal(o Given) bool {
	return maps.Equal(g.Parameters, o.Parameters) && maps.Equal(g.Tried, o.Tried) && slices.Equal(g.HBA, o.HBA) && slices.Equal(g.Ident, o.Ident) &&
		g.ClosedByDefault == o.ClosedByDefault
}

// When a change takes effect.
const (
	AtOnce      = "at once"
	NewSessions = "for new sessions"
	AtRestart   = "at a restart"
)

// Change is what one parameter would become on this server.
type Change struct {
	Name    string `json:"name"`
	Now     string `json:"now"`               // in force
	Then    string `json:"then"`              // as it is set
	Default bool   `json:"default,omitempty"` // PostgreSQL's default holds again, and Then is empty
	When    string `json:"when,omitempty"`    // AtOnce, NewSessions or AtRestart
	Refused string `json:"refused,omitempty"` // why it cannot be set here
	Own     string `json:"own,omitempty"`     // the node's own configuration says this, and stands above
	System  string `json:"system,omitempty"`  // ALTER SYSTEM has set this, which PostgreSQL reads last
}

func (c Config) givenFile() string { return filepath.Join(c.RunDir, "given.json") }

// clusterParameters returns the parameters that storeClusterParameters has saved last.
func (m *Manager) clusterParameters() Given {
	if g := m.given.Load(); g != nil {
		return *g
	}
	return Given{}
}

// storeClusterParameters saves the parameters to disk, so that a restarted agent applies the same values. After a
// change, the parameters that PostgreSQL has refused are tried again. Older parameters are ignored, because their
// access rules may be wider: a restarted agent begins with a Raft snapshot, and a rewind passes no parameters.
func (m *Manager) storeClusterParameters(next Given) error {
	old := m.given.Load()
	if old != nil && next.olderThan(*old) {
		return nil
	}
	if old != nil && old.equal(next) && old.Node == next.Node && old.Incarnation == next.Incarnation {
		m.given.Store(&next)
		return nil
	}
	b, err := json.Marshal(next)
	if err == nil {
		_, err = m.keepIfChanged(m.cfg.givenFile(), b, ours)
	}
	m.given.Store(&next)
	m.refusedMu.Lock()
	clear(m.refused)
	m.refusedMu.Unlock()
	return err
}

func (m *Manager) readGiven() error {
	b, err := readOurs(m.cfg.givenFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var g Given
	if err == nil {
		err = json.Unmarshal(b, &g)
	}
	if err != nil {
		return fmt.Errorf("read the operators' parameters: %w", err)
	}
	m.given.Store(&g)
	return nil
}

// Judge reports what other parameters would change on this server, and changes nothing. It returns an error for input
// that fsm.Parameters.Validate refuses; PostgreSQL itself validates the rest. Calls run one at a time, and fail if too
// many are waiting.
func (m *Manager) Judge(ctx context.Context, next Given) ([]Change, error) {
	input := fsm.Parameters{Values: next.Parameters, Tried: next.Tried, HBA: next.HBA, Ident: next.Ident}
	if err := input.Validate(); err != nil {
		return nil, err
	}
	release, err := m.validations.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	now := m.clusterParameters()
	names := maps.Clone(next.Parameters)
	if names == nil {
		names = map[string]string{}
	}
	maps.Copy(names, now.Parameters)
	out := []Change{}
	err = m.withConn(ctx, "validate the parameters", func(c *pgx.Conn) error {
		for _, name := range slices.Sorted(maps.Keys(names)) {
			was, had := now.Parameters[name]
			is, has := next.Parameters[name]
			if had == has && was == is && now.Tried[name] == next.Tried[name] {
				continue
			}
			ch, err := m.judge(ctx, c, name, next)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			out = append(out, ch)
		}
		return m.judgeStart(ctx, c, out, next)
	})
	if err != nil {
		return nil, err
	}
	rules, err := m.validateRules(ctx, now.HBA, next.HBA)
	if len(m.cfg.HBA) > 0 && len(rules) == 0 && !slices.Equal(now.HBA, next.HBA) {
		rules = []Change{{Name: "pg_hba.conf", Then: "other lines", When: AtOnce, Own: "postgresql.hba"}}
	}
	_, mappings := m.checkNamedFiles("pg_ident.conf", now.Ident, next.Ident, expandMap)
	return slices.Concat(out, rules, mappings), err
}

func (m *Manager) judge(ctx context.Context, c *pgx.Conn, name string, next Given) (Change, error) {
	value, set := next.Parameters[name]
	ch := Change{Name: name, Then: value, Default: !set}
	_, tried := next.Tried[name]
	for own, v := range m.cfg.Parameters {
		if strings.EqualFold(strings.TrimSpace(own), name) && !tried {
			ch.Own = v
		}
	}
	var context string
	const look = `SELECT context, CASE WHEN source IN ('client', 'session') THEN coalesce((SELECT setting FROM pg_file_settings f WHERE lower(f.name) = $1 ORDER BY seqno DESC LIMIT 1), boot_val)
		ELSE current_setting(name) END FROM pg_settings WHERE lower(name) = $1`
	err := c.QueryRow(ctx, look, name).Scan(&context, &ch.Now)
	unknown := errors.Is(err, pgx.ErrNoRows)
	if err != nil && !unknown {
		return ch, err
	}
	const system = "SELECT coalesce((SELECT setting FROM pg_file_settings WHERE lower(name) = $1 AND sourcefile LIKE '%/" + autoConf + "' ORDER BY seqno DESC LIMIT 1), '')"
	if err := c.QueryRow(ctx, system, name).Scan(&ch.System); err != nil {
		return ch, err
	}
	switch context {
	case "postmaster":
		ch.When = AtRestart
	case "backend", "superuser-backend":
		ch.When = NewSessions
	default:
		ch.When = AtOnce
	}
	if slices.Contains(pgconf.Handed, name) { // PostgreSQL has the agent's in its place
		ch.Now, ch.System, ch.When = m.settings(Conf{}).Parameters[name], "", AtOnce
	}
	if !set {
		return ch, nil
	}
	if ch.Refused = cmp.Or(m.forbidden(name, next.Parameters), m.checkInputFile(name, value)); ch.Refused != "" {
		return ch, nil
	}
	if name == "shared_buffers" {
		var bytes uint64
		err := c.QueryRow(ctx, "SELECT CASE WHEN $1 ~ '^[0-9]+$' THEN $1::int8 * current_setting('block_size')::int8 ELSE pg_size_bytes($1) END", value).Scan(&bytes)
		if err == nil && bytes > memory() {
			ch.Refused = value + " is more memory than this host has"
			return ch, nil
		}
	}
	if unknown && !strings.Contains(name, ".") {
		ch.Refused = fmt.Sprintf("PostgreSQL %d has no such parameter", m.tools.Version.Major())
		return ch, nil
	}
	if lacks := m.tools.Lacks(value); strings.HasSuffix(name, "_preload_libraries") && len(lacks) > 0 {
		ch.Refused = fmt.Sprintf("%s is not installed on this host", strings.Join(lacks, ", "))
		return ch, nil
	}
	if strings.Contains(name, ".") {
		ch.Refused = session(ctx, c, name, value)
		return ch, nil
	}
	ch.Refused, err = m.trial(ctx, name, value)
	return ch, err
}

// isClusterParameter reports whether a parameter comes from the cluster's settings, and not from this node's file.
func (m *Manager) isClusterParameter(name string) bool {
	_, isSet := m.clusterParameters().Parameters[strings.ToLower(name)]
	for own := range m.cfg.Parameters {
		isSet = isSet && !strings.EqualFold(strings.TrimSpace(own), name)
	}
	return isSet
}

// forbidden is why a person may not set a parameter, or not to this value.
func (m *Manager) forbidden(name string, next map[string]string) string {
	value := next[name]
	if value == "" && !slices.Contains(pgconf.Handed, name) && m.settings(Conf{}).Sets(name) {
		return "Matriarch sets it itself"
	}
	switch name {
	case "default_transaction_read_only":
		if pgconf.SameValue(value, "on") {
			return "clients would find no server that takes writes: ALTER ROLE and ALTER DATABASE set it for some"
		}
	case "unix_socket_permissions":
		if n, err := strconv.ParseUint(value, 8, 32); err == nil && n&0o777 != 0o777 {
			return "Matriarch connects through the socket; lines of pg_hba.conf that begin with local say who else may"
		}
	case "dynamic_library_path":
		if !strings.Contains(value, "$libdir") {
			return "without $libdir the server finds none of its own libraries, and does not start"
		}
	case "log_filename":
		if value == "" || strings.Contains(value, "/") {
			return "it names a file in log_directory: with another directory the logging collector keeps the server from starting"
		}
	case "log_file_mode":
		if n, err := strconv.ParseUint(value, 8, 32); err == nil && n&0o600 != 0o600 {
			return "PostgreSQL itself has to read and write its log, or does not start with it again"
		}
	case "superuser_reserved_connections", "reserved_connections", "max_connections":
		if kept, most := m.reserved(next); kept >= most {
			return fmt.Sprintf("%d connections would be reserved, and max_connections be %d: the server would not start", kept, most)
		}
	}
	s := m.cfg.settings(Conf{})
	s.Parameters = map[string]string{name: value}
	if n, ok := next["max_connections"]; ok { // others have to follow it
		s.Parameters["max_connections"] = n
	}
	for err := range strings.SplitSeq(fmt.Sprint(s.Validate()), "\n") {
		if _, why, ok := strings.Cut(err, "parameter "+name+": "); ok {
			return why
		}
	}
	return ""
}

// reserved is how many connections would be kept for some roles, and how many there would be.
func (m *Manager) reserved(next map[string]string) (kept, most int) {
	s := m.cfg.settings(Conf{Given: Given{Parameters: next}}).Managed()
	number := func(name string, std int) int {
		if n, err := strconv.Atoi(s[name]); err == nil {
			return n
		}
		return std
	}
	return number("superuser_reserved_connections", 3) + number("reserved_connections", 0), number("max_connections", 100)
}

// session has the running server judge a parameter of a library that it has loaded.
func session(ctx context.Context, c *pgx.Conn, name, value string) string {
	tx, err := c.Begin(ctx)
	if err != nil {
		return ""
	}
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, "SELECT set_config($1, $2, true)", name, value)
	const notNow = "55P02" // only a start or a reload changes it
	if said, ok := errors.AsType[*pgconn.PgError](err); ok && said.Code != notNow {
		return said.Message
	}
	return ""
}

// saidOf is how PostgreSQL refuses a line of a configuration file; the first sentence says why.
var saidOf = regexp.MustCompile(`(?:LOG|FATAL|ERROR): +([^;]+)`)

// trial has PostgreSQL read a file with one line, as a start would.
func (m *Manager) trial(ctx context.Context, name, value string) (refused string, err error) {
	file := filepath.Join(m.cfg.RunDir, "trial.conf")
	if err := m.keep(file, fmt.Appendf(nil, "%s = %s\n", name, pgconf.QuoteSetting(value)), readable); err != nil {
		return "", err
	}
	defer func() { _ = removeOurs(file) }()
	args := []string{"-D", m.cfg.DataDir, "-c", "config_file=" + file, "-c", "lc_messages=C", "-C", "port"}
	_, err = m.run(ctx, tool{name: "postgres", args: args, quotesValues: true})
	if err == nil || ctx.Err() != nil {
		return "", err
	}
	said := saidOf.FindStringSubmatch(err.Error())
	if said == nil {
		return "", err
	}
	why, _, _ := strings.Cut(said[1], " in file ")
	return cmp.Or(strings.TrimSpace(why), err.Error()), nil
}
