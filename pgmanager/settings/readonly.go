package settings

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// sources holds the facts about a server's settings that are cheap enough to read at every observation. A change of
// these facts triggers the expensive checks, so only a superuser may be able to change them.
type sources struct {
	loadedAt time.Time // when the monitoring session last loaded the configuration files
	// readOnlyForAllRoles is the value of default_transaction_read_only from ALTER ROLE ALL, or nil if there is none.
	readOnlyForAllRoles *bool
}

func (s sources) equal(o sources) bool {
	return s.loadedAt.Equal(o.loadedAt) && reflect.DeepEqual(s.readOnlyForAllRoles, o.readOnlyForAllRoles)
}

// readOnlyForAllRolesSQL reads a row that only a superuser can write. Database owners and ordinary roles can make the
// other rows huge.
const readOnlyForAllRolesSQL = `SELECT (SELECT x
	FROM unnest((SELECT setconfig FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole = 0)) x
	WHERE starts_with(x, 'default_transaction_read_only=') LIMIT 1) ~* '=(on|[ty1])'`

// ReadOnly describes the value of default_transaction_read_only that a new session gets, unless its role has a value of
// its own. The agent cannot ask its own sessions, because they override the parameter.
type ReadOnly struct {
	// ServerWide is the value from ALTER ROLE ALL, or else from the configuration files when the server last loaded
	// them. It is as recent as the observation.
	ServerWide bool
	ByDatabase map[string]bool // the values from ALTER DATABASE at the last audit
}

// AppliesToAll reports whether sessions are read-only in each of the databases. Without databases, it reports the
// server-wide value. As in PostgreSQL, ALTER DATABASE overrides that value.
func (r ReadOnly) AppliesToAll(databases []string) bool {
	if len(databases) == 0 {
		return r.ServerWide
	}
	return !slices.ContainsFunc(databases, func(database string) bool {
		isOn, isSet := r.ByDatabase[database]
		return !isOn && (isSet || !r.ServerWide)
	})
}

// unnestSetconfig is the SQL that lists the settings in a row of pg_db_role_setting. Any role can store a huge value
// there, which would stall the monitoring session. Large rows are therefore skipped without being read. The
// client probe, which has a session of its own, reports their effect.
const unnestSetconfig = "unnest(CASE WHEN pg_column_size(setconfig) <= 16384 THEN setconfig END)"

// queryReadOnlyByDatabase returns the values of default_transaction_read_only that were set with ALTER DATABASE.
func queryReadOnlyByDatabase(ctx context.Context, c *pgx.Conn) (map[string]bool, error) {
	// Database owners control these names and values, so none may cause an error: a name can have any encoding.
	rows, _ := c.Query(ctx, `SELECT replace(d.datname::text, E'\\', E'\\\\')::bytea, x ~* '^[^=]*=(on|[ty1])'
		FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, `+unnestSetconfig+` x
		WHERE s.setrole = 0 AND starts_with(x, 'default_transaction_read_only=')`)
	found := map[string]bool{}
	var database []byte
	var isOn bool
	_, err := pgx.ForEachRow(rows, []any{&database, &isOn}, func() error {
		found[string(database)] = isOn
		return nil
	})
	return found, err
}

// readOnlyWatch remembers whether the configuration files had default_transaction_read_only on when the server last
// loaded them. It reads the files only after a reload, because an edit has no effect until then.
type readOnlyWatch struct {
	loadedAt time.Time
	isOn     bool
}

func (w *readOnlyWatch) update(ctx context.Context, c *pgx.Conn, loadedAt time.Time) error {
	if loadedAt.Equal(w.loadedAt) {
		return nil
	}
	var isOn bool // A cast to boolean would fail on an invalid value.
	err := c.QueryRow(ctx, `SELECT coalesce((SELECT setting ~* '^(on|1|t|tr|tru|true|y|ye|yes)$' FROM pg_file_settings
		WHERE lower(name) = 'default_transaction_read_only' ORDER BY seqno DESC LIMIT 1), false)`).Scan(&isOn)
	if err == nil {
		w.loadedAt, w.isOn = loadedAt, isOn
	}
	return err
}
