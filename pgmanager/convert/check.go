package convert

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

const (
	databasesSQL    = `SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1`
	logicalSlotsSQL = `SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
		ORDER BY 1`
	pluginsSQL   = `SELECT plugin FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary`
	librariesSQL = `SELECT DISTINCT replace(probin, '$libdir/', '') FROM pg_proc WHERE probin <> '' AND oid >= 16384`
	// The scratch servers get the default version of each extension, so they cannot check another one.
	outdatedExtensionsSQL = `SELECT format('database %s: run ALTER EXTENSION %I UPDATE first', current_database(), name)
		FROM pg_available_extensions WHERE installed_version <> default_version AND name <> 'citus'`
)

// Findings is the result of checking one server for a major upgrade.
type Findings struct {
	Objections   []string `json:"objections,omitempty"`
	LogicalSlots []string `json:"logical_slots,omitempty"`
	Libraries    []string `json:"libraries,omitempty"` // Libraries are those that the functions and slots need.
}

// Object adds each error that is not nil to the objections.
func (f *Findings) Object(errs ...error) {
	for _, err := range errs {
		if err != nil {
			f.Objections = append(f.Objections, err.Error())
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
// libraries, and parameters that the version rejects. The server must be running.
func (c *Converter) CheckInstallation(ctx context.Context, major int, libraries []string) []error {
	next, err := c.Host.WithVersion(major)
	if err != nil {
		return []error{err}
	}
	next.Parameters = nil
	err = c.Sessions.WithConn(ctx, "read the parameters", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT json_object_agg(lower(name), setting ORDER BY seqno)
			FROM pg_file_settings WHERE name IS NOT NULL`).Scan(&next.Parameters)
	})
	maps.DeleteFunc(next.Parameters, func(name, _ string) bool { return pgformat.WhyForbidden(name) != "" })
	errs, validateErr := settings.ValidateParameters(ctx, next, fmt.Sprintf("in version %d, parameter ", major))
	if next.Parameters["dynamic_library_path"] == "" {
		for _, name := range next.Tools().MissingLibraries("", strings.Join(libraries, ",")) {
			errs = append(errs, fmt.Errorf("library %s is not installed in %s", name, next.Tools().LibraryDir()))
		}
	}
	return append(errs, err, validateErr)
}

// CheckData finds what would keep the running primary's data from being converted. Clients are not affected.
func (c *Converter) CheckData(ctx context.Context, o fsm.UpgradeOptions) (f Findings) {
	list := func(database, sql string) []string {
		values, err := c.query(ctx, database, sql)
		f.Object(err)
		return values
	}
	f.LogicalSlots = list(host.MaintenanceDB, logicalSlotsSQL)
	f.Libraries = list(host.MaintenanceDB, pluginsSQL)
	f.Object(c.FindObstacles(ctx, o)...)
	var citusVersions []string
	for _, database := range list(host.MaintenanceDB, databasesSQL) {
		f.Libraries = append(f.Libraries, list(database, librariesSQL)...)
		citusVersions = append(citusVersions, list(database, citusVersionSQL)...)
		outdated := list(database, outdatedExtensionsSQL)
		f.Objections = append(f.Objections, outdated...)
	}
	slices.Sort(f.Libraries)
	f.Libraries = slices.Compact(f.Libraries)
	if _, err := c.Host.WithVersion(o.To); err == nil { // CheckInstallation reports missing programs.
		f.Object(c.checkWithScratchServers(ctx, o, slices.Compact(citusVersions))...)
	}
	return f
}

// Analyze collects the planner's statistics in all databases of the running primary. A Citus coordinator also reaches
// the shards. A server without any statistics first gets rough ones, which take less time.
func (c *Converter) Analyze(ctx context.Context) error {
	const keepsStatisticsSince = 18
	mode := "--analyze-in-stages"
	if c.Host.Citus || c.Host.Tools().Version.Major() >= keepsStatisticsSince {
		mode = "--analyze-only"
	}
	return c.runClient(ctx, c.Host, "vacuumdb", "--all", mode, "--jobs="+strconv.Itoa(min(runtime.NumCPU(), 4)), "-q")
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
