package settings

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// Sources holds the facts about a server's settings that are cheap enough to read at every observation. A change of
// these facts triggers the expensive checks.
type Sources struct {
	LoadedAt         time.Time // when the monitoring session last loaded the configuration files
	ReadOnlyDefaults []ReadOnlyDefault
}

// ReadOnlyDefault is a value of default_transaction_read_only that was set with ALTER DATABASE or ALTER ROLE ALL.
type ReadOnlyDefault struct {
	Database []byte `json:"database"` // empty for ALTER ROLE ALL
	IsOn     bool   `json:"on"`
}

func (s Sources) equal(o Sources) bool {
	return s.LoadedAt.Equal(o.LoadedAt) && reflect.DeepEqual(s.ReadOnlyDefaults, o.ReadOnlyDefaults)
}

// ReadOnly describes the value of default_transaction_read_only that a new session gets, unless its role has a value of
// its own. The agent cannot ask its own sessions, because they override the parameter.
type ReadOnly struct {
	ByFiles  bool // the value in the configuration files when the server last loaded them
	Defaults []ReadOnlyDefault
}

// AppliesToAll reports whether sessions are read-only in each of the databases. Without databases, it reports the
// server-wide value. As in PostgreSQL, ALTER DATABASE overrides ALTER ROLE ALL, which overrides the files.
func (r ReadOnly) AppliesToAll(databases []string) bool {
	isWritable := func(database string) bool {
		for _, name := range []string{database, ""} {
			for _, d := range r.Defaults {
				if string(d.Database) == name {
					return !d.IsOn
				}
			}
		}
		return !r.ByFiles
	}
	if len(databases) == 0 {
		return !isWritable("")
	}
	return !slices.ContainsFunc(databases, isWritable)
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
