package convert

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

const (
	databasesSQL    = `SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1`
	logicalSlotsSQL = `SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
		ORDER BY 1`
	// These two queries return a library, a colon, and an object that needs the library.
	pluginsSQL = `SELECT format('%s:slot %s', plugin, slot_name) FROM pg_replication_slots
		WHERE slot_type = 'logical' AND NOT temporary`
	librariesSQL = `SELECT format('%s:database %s, %s', replace(probin, '$libdir/', ''), current_database(),
			coalesce('extension ' || min(extname::text), 'function ' || min(proname::text)))
		FROM pg_proc p LEFT JOIN pg_depend ON (classid, objid, deptype) = (p.tableoid, p.oid, 'e')
		LEFT JOIN pg_extension e ON e.oid = refobjid WHERE probin <> '' AND p.oid >= 16384 GROUP BY probin`
	// These two queries return the name of the database, or no row.
	icuIndexesSQL = `SELECT datname FROM pg_database d WHERE datname = current_database() AND EXISTS (
		SELECT FROM pg_index JOIN pg_collation c ON c.oid = ANY (indcollation)
		WHERE 'i' = CASE collprovider WHEN 'd' THEN to_jsonb(d) ->> 'datlocprovider' ELSE collprovider::text END)`
	noColumnOptionsSQL = `SELECT current_database() WHERE NOT EXISTS (
		SELECT FROM pg_attribute JOIN pg_class ON oid = attrelid, unnest(attoptions) o
		WHERE oid >= 16384 AND relkind IN ('r', 'p', 'f', 'm') AND NOT starts_with(o, 'n_distinct'))`
	radiusSQL = `SELECT 'an access rule uses RADIUS, which PostgreSQL 19 has removed: choose another method'
		FROM pg_hba_file_rules WHERE auth_method = 'radius' LIMIT 1`
)

// Findings is the result of checking one server for a major upgrade.
type Findings struct {
	Objections   []string `json:"objections,omitempty"`
	Warnings     []string `json:"warnings,omitempty"`
	LogicalSlots []string `json:"logical_slots,omitempty"`
	// Parts has the details and hints within Objections.
	Parts []message.Parts `json:"parts,omitempty"`
	// Libraries maps each library that the functions and slots need to one of those objects.
	Libraries map[string]string `json:"library_users,omitempty"`
	// ConversionTime is how long the conversion of a copy of the schema took, including DeltaTime.
	ConversionTime time.Duration `json:"conversion_time,omitempty"`
	// DeltaTime is how long it took to write that conversion's delta, which had DeltaSize bytes.
	DeltaTime time.Duration `json:"delta_time,omitempty"`
	DeltaSize int64         `json:"delta_size,omitempty"`
}

// schemaFacts describes the running server's databases for the rehearsal.
type schemaFacts struct {
	citusVersions                        []string
	withICUIndexes, withoutColumnOptions []string // These are the names of databases.
}

func (f *Findings) warnf(format string, args ...any) {
	f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...))
}

// Object adds each error that is not nil to the objections.
func (f *Findings) Object(errs ...error) {
	for _, err := range errs {
		if err != nil {
			f.Objections = append(f.Objections, err.Error())
			f.Parts = append(f.Parts, message.PartsOf(err)...)
		}
	}
}

// query returns the only column of a query on the running server.
func (c *Converter) query(ctx context.Context, database, sql string) (values []string, err error) {
	err = c.Sessions.InDatabase(ctx, "inspect database "+database, database, func(conn *pgx.Conn) error {
		rows, _ := conn.Query(ctx, sql)
		values, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	return values, err
}

// ReadInitOptions returns the options with which initdb of the given version matches the running server.
func (c *Converter) ReadInitOptions(ctx context.Context, major int) ([]string, error) {
	const checksumsByDefaultSince = 18
	// From version 16, pg_upgrade copies the locale itself, including its provider. Version 14 has only libc.
	options, err := c.query(ctx, host.MaintenanceDB, `SELECT unnest(array_remove(ARRAY[
		'--encoding=' || pg_encoding_to_char(encoding), '--lc-collate=' || datcollate, '--lc-ctype=' || datctype,
		'--username=' || (`+installUserSQL+`),
		'--wal-segsize=' || (pg_size_bytes(current_setting('wal_segment_size')) >> 20),
		CASE WHEN current_setting('data_checksums')::bool THEN '--data-checksums' END,
		CASE WHEN current_setting('data_directory_mode') = '0750' THEN '--allow-group-access' END], NULL))
		FROM pg_database WHERE datname = 'template0'`)
	if major >= checksumsByDefaultSince && !slices.Contains(options, "--data-checksums") {
		options = append(options, "--no-data-checksums")
	}
	return options, err
}

// CheckInstallation finds what would keep this host from running the given major version: missing programs or
// libraries, and parameters or access rules that the version rejects. The server must be running. The argument
// libraries is Findings.Libraries of the group's primary.
func (c *Converter) CheckInstallation(ctx context.Context, major int, libraries map[string]string) (f Findings) {
	next, err := c.Host.WithVersion(major)
	f.Object(err)
	if err != nil {
		return f
	}
	next.Parameters = nil
	f.Object(c.Sessions.WithConn(ctx, "read the parameters", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT json_object_agg(lower(name), setting ORDER BY seqno)
			FROM pg_file_settings WHERE name IS NOT NULL`).Scan(&next.Parameters)
	}))
	maps.DeleteFunc(next.Parameters, func(name, _ string) bool { return pgformat.WhyForbidden(name) != "" })
	errs, err := settings.ValidateParameters(ctx, next, fmt.Sprintf("in version %d, parameter ", major))
	f.Object(append(errs, err)...)
	if next.Parameters["dynamic_library_path"] == "" {
		for _, name := range next.Tools().MissingLibraries("", strings.Join(slices.Sorted(maps.Keys(libraries)), ",")) {
			f.Object(message.Errorf("library %s is not installed in %s:\nHINT: install it, or drop what needs it (%s)",
				name, next.Tools().LibraryDir(), libraries[name]))
		}
	}
	if major >= 19 {
		rules, err := c.query(ctx, host.MaintenanceDB, radiusSQL)
		f.Objections = append(f.Objections, rules...)
		f.Object(err)
	}
	c.checkLocation(&f)
	return f
}

// CheckData finds what would keep the running primary's data from being converted. It rehearses the conversion with
// a copy of the schema. Clients are not affected.
func (c *Converter) CheckData(ctx context.Context, o fsm.UpgradeOptions) (f Findings) {
	list := func(database, sql string) []string {
		values, err := c.query(ctx, database, sql)
		f.Object(err)
		return values
	}
	f.LogicalSlots = list(host.MaintenanceDB, logicalSlotsSQL)
	libraries := list(host.MaintenanceDB, pluginsSQL)
	f.Object(c.FindObstacles(ctx, o)...)
	f.Object(c.checkRoomForWAL(ctx, &f))
	var facts schemaFacts
	for _, database := range list(host.MaintenanceDB, databasesSQL) {
		libraries = append(libraries, list(database, librariesSQL)...)
		facts.citusVersions = append(facts.citusVersions, list(database, citusVersionSQL)...)
		facts.withICUIndexes = append(facts.withICUIndexes, list(database, icuIndexesSQL)...)
		facts.withoutColumnOptions = append(facts.withoutColumnOptions, list(database, noColumnOptionsSQL)...)
	}
	f.Libraries = map[string]string{}
	for _, row := range libraries {
		name, user, _ := strings.Cut(row, ":")
		f.Libraries[name] = user
	}
	if _, err := c.Host.WithVersion(o.To); err == nil { // CheckInstallation reports missing programs.
		if err := c.rehearse(ctx, o, facts, &f); err != nil && !slices.Contains(f.Objections, err.Error()) {
			f.Object(err)
		}
	}
	return f
}

// checkRoomForWAL adds a warning if the primary's WAL may fill its disk. The upgraded server begins a new pg_wal, and
// the old one stays in the old data directory.
func (c *Converter) checkRoomForWAL(ctx context.Context, f *Findings) error {
	var need, free int64
	err := c.Sessions.WithConn(ctx, "read the limits of the WAL", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT pg_size_bytes(current_setting('max_wal_size')) +
			pg_size_bytes(current_setting('wal_keep_size'))`).Scan(&need)
	})
	if err != nil {
		return err
	}
	dir := c.Host.DataPath(host.WALDirName)
	err = c.Host.Account.Do(func() (err error) {
		free, err = datadir.FreeBytes(dir)
		return err
	})
	if err == nil && free < need {
		f.warnf("the disk of %s may fill while the standbys are cloned: %d MB are free, but the new WAL can reach "+
			"%d MB (max_wal_size plus wal_keep_size), and the old WAL stays; free some space, or lower these "+
			"parameters", dir, free>>20, need>>20)
	}
	return err
}

// runClient runs a client program of the installation tools against the running server. The program logs in as
// pgformat.ManagerRole, for the reason that host.Sessions.ConnectToDatabase gives.
func (c *Converter) runClient(ctx context.Context, tools *host.Host, name string, args ...string) error {
	_, err := tools.Run(ctx, host.Command{
		Name: name, Env: append(sessionEnvironment(c.Host), "PGPASSWORD="+c.Sessions.SuperuserPassword()),
		Args: append(args, "-w", "-U", pgformat.ManagerRole, "-h", c.Host.SocketDir, "-p", strconv.Itoa(c.Host.Port)),
	})
	return err
}
