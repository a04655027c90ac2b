package settings

import (
	"context"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// checkSettings returns a condition for each problem in the running server's settings that an operator should correct.
func (a *Auditor) checkSettings(ctx context.Context, c *pgx.Conn) fsm.Conditions {
	out := slices.Clone(a.Host.Conditions)
	found, err := queryRefusedLines(ctx, c)
	if err != nil {
		return nil
	}
	for _, x := range found {
		if x.file == a.Host.ManagedFile() { // An operator cannot correct it in that file.
			out.Add(fsm.ParameterRefused.With(a.Files.isClusterParameter(x.name), coded.Parameter(x.name), x.text))
		} else {
			out.Add(fsm.LineRefused.With(coded.File(x.file), x.line, coded.Parameter(x.name), x.text))
		}
	}
	a.Files.refusedMu.Lock()
	for _, name := range slices.Sorted(maps.Keys(a.Files.refused)) {
		out.Add(fsm.ParameterOmitted.With(a.Files.isClusterParameter(name), coded.Parameter(name),
			a.Files.refused[name]))
	}
	a.Files.refusedMu.Unlock()
	archiveCommand, _ := a.Files.UserArchiveCommands()
	if stanza, callsPgBackRest := pgformat.FindStanza(archiveCommand); callsPgBackRest {
		out.Add(fsm.OwnPgBackRest.With(stanza))
	}
	if disabled := a.Collector.disabled.Load(); disabled != nil {
		out.Add(*disabled)
	} else {
		out.Add(a.Collector.checkDisk())
	}
	for _, file := range []string{a.Host.ConfigFile(), a.Host.DataPath(host.AutoConfName)} {
		if b, err := a.Host.ReadConfFile(file); err == nil {
			for _, n := range pgformat.CommentedOutLines(b) {
				out.Add(fsm.LineDisabled.With(file, n))
			}
		}
	}
	for _, check := range []func(context.Context, *pgx.Conn) (fsm.Conditions, error){
		a.checkSessionLibraries, a.checkReadOnly, a.checkStandbyOnly, a.checkOverridden,
	} {
		more, err := check(ctx, c)
		if err != nil {
			return out
		}
		out.Add(more...)
	}
	return out
}

// checkSessionLibraries returns a condition for each value of session_preload_libraries that names a missing library.
// Such a value makes client logins fail. The agent can still log in, because its sessions override the parameter.
func (a *Auditor) checkSessionLibraries(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	rows, _ := c.Query(ctx, `SELECT * FROM (
		(SELECT setting, sourcefile, sourceline, '' AS rolname, '' AS datname FROM pg_file_settings
			WHERE lower(name) = 'session_preload_libraries' ORDER BY seqno DESC LIMIT 1)
		UNION ALL SELECT split_part(x, '=', 2), '', 0, coalesce(rolname::text, ''), coalesce(datname::text, '')
			FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
				LEFT JOIN pg_roles r ON r.oid = s.setrole, `+unnestSetconfig+` x
			WHERE x LIKE 'session_preload_libraries=%') found
		WHERE current_setting('dynamic_library_path') = '$libdir' ORDER BY rolname, datname, sourceline DESC`)
	var value, file, role, database string
	var line int
	_, err = pgx.ForEachRow(rows, []any{&value, &file, &line, &role, &database}, func() error {
		if missing := a.Host.Tools().MissingLibraries("session_preload_libraries", value); len(missing) > 0 {
			shown := a.Host.ReportableValue("session_preload_libraries", strings.Join(missing, ", "))
			if file != "" {
				out.Add(fsm.SessionLibraryMissing.With(shown, coded.File(file), line))
			} else {
				out.Add(fsm.RoleLibraryMissing.With(shown, coded.Role(role), coded.Database(database)))
			}
		}
		return nil
	})
	return out, err
}

// checkReadOnly returns a condition for each database, file or parameter that turns default_transaction_read_only on.
// With that setting, clients that look for a writable server find none.
func (a *Auditor) checkReadOnly(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	rows, _ := c.Query(ctx, `SELECT coalesce(datname::text, ''), '', 0
			FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
			WHERE setrole = 0 AND EXISTS (SELECT FROM `+unnestSetconfig+` x
				WHERE CASE WHEN x LIKE 'default_transaction_read_only=%' THEN split_part(x, '=', 2)::bool END)
		UNION ALL SELECT '', sourcefile, sourceline FROM pg_file_settings
			WHERE CASE WHEN lower(name) = 'default_transaction_read_only' AND applied AND sourcefile <> $1
				THEN setting::bool END
		ORDER BY 1, 2, 3`, a.Host.ManagedFile())
	var database, file string
	var line int
	_, err = pgx.ForEachRow(rows, []any{&database, &file, &line}, func() error {
		switch {
		case database != "":
			out.Add(fsm.ReadOnlyByDatabase.With(database))
		case file == "":
			out.Add(fsm.ReadOnlyByRole.With())
		case filepath.Base(file) == host.AutoConfName:
			out.Add(fsm.ReadOnlyByAlterSystem.With(coded.File(file), line, ""))
		default:
			out.Add(fsm.ReadOnlyByFile.With(coded.File(file), line, ""))
		}
		return nil
	})
	const name = "default_transaction_read_only"
	if pgformat.SameValue(a.Files.Effective(Desired{}).Parameters[name], "on") {
		out.Add(fsm.ReadOnlyByParameter.With(a.Files.isClusterParameter(name)))
	}
	return out, err
}

// checkStandbyOnly returns a condition for each line of the user's files that makes Citus read from standbys. Matriarch
// does not remove such a line at a promotion. PostgreSQL refuses these parameters in ALTER ROLE and ALTER DATABASE.
func (a *Auditor) checkStandbyOnly(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	if !a.Host.Citus {
		return nil, nil
	}
	// On a standby, the generated file may hide a line that takes effect at the promotion.
	rows, _ := c.Query(ctx, `SELECT DISTINCT ON (lower(name)) lower(name), coalesce(setting, ''), sourcefile, sourceline
		FROM pg_file_settings WHERE lower(name) = ANY($1) AND sourcefile <> $2 ORDER BY lower(name), seqno DESC`,
		slices.Collect(maps.Keys(pgformat.StandbyOnlyDefaults)), a.Host.ManagedFile())
	managed := a.Files.Effective(Desired{}).Managed()
	var name, value, file string
	var line int
	_, err = pgx.ForEachRow(rows, []any{&name, &value, &file, &line}, func() error {
		switch {
		case !pgformat.IsStandbyOnly(name, value):
		case filepath.Base(file) == host.AutoConfName:
			out.Add(fsm.ReadOnlyByAlterSystem.With(coded.File(file), line, name))
		case managed[name] == "":
			out.Add(fsm.ReadOnlyByFile.With(coded.File(file), line, name))
		}
		return nil
	})
	return out, err
}

// checkNextStart returns the condition that would keep the server from starting with its present files, or the zero
// Condition. PostgreSQL validates libraries and memory only at a start.
func (a *Auditor) checkNextStart(ctx context.Context, c *pgx.Conn) fsm.Condition {
	if found := a.checkSharedBuffers(ctx, c); found.Code != "" {
		return found
	}
	var libraries string
	err := c.QueryRow(ctx, `SELECT coalesce(setting, '') FROM pg_file_settings
		WHERE lower(name) = 'shared_preload_libraries' AND current_setting('dynamic_library_path') = '$libdir'
			AND NOT EXISTS (SELECT FROM pg_file_settings
				WHERE lower(name) = 'dynamic_library_path' AND setting <> '$libdir')
			ORDER BY seqno DESC LIMIT 1`).Scan(&libraries)
	if err != nil { // No library is set, or dynamic_library_path is not the default now or at the next start.
		return fsm.Condition{}
	}
	missing := a.Host.Tools().MissingLibraries("shared_preload_libraries", libraries)
	if len(missing) == 0 {
		return fsm.Condition{}
	}
	return fsm.PreloadLibraryMissing.With(a.Host.ReportableValue("shared_preload_libraries",
		strings.Join(missing, ", ")))
}

// hostMemory returns the memory of this host in bytes, including swap space.
func hostMemory() uint64 {
	var host unix.Sysinfo_t
	if unix.Sysinfo(&host) != nil {
		return math.MaxUint64
	}
	return (uint64(host.Totalram) + uint64(host.Totalswap)) * uint64(host.Unit)
}

// checkSharedBuffers returns a condition if shared_buffers exceeds the host's memory, which Linux refuses by default.
func (a *Auditor) checkSharedBuffers(ctx context.Context, c *pgx.Conn) fsm.Condition {
	var buffers, file string
	var line int
	var bytes uint64
	err := c.QueryRow(ctx, `SELECT setting, CASE WHEN setting ~ '^[0-9]+$'
		THEN setting::int8 * current_setting('block_size')::int8 ELSE pg_size_bytes(setting) END,
		sourcefile, sourceline
		FROM pg_file_settings WHERE lower(name) = 'shared_buffers'
			ORDER BY seqno DESC LIMIT 1`).Scan(&buffers, &bytes, &file, &line)
	if err != nil || bytes <= hostMemory() {
		return fsm.Condition{}
	}
	return fsm.SharedBuffersTooLarge.With(a.Host.ReportableValue("shared_buffers", buffers), coded.File(file), line)
}

// isClusterParameter reports whether a parameter comes from the cluster's settings, and not from this node's file.
func (f *Files) isClusterParameter(name string) bool {
	_, isSet := f.ClusterParameters().Parameters[strings.ToLower(name)]
	for own := range f.Host.Parameters {
		isSet = isSet && !strings.EqualFold(strings.TrimSpace(own), name)
	}
	return isSet
}
