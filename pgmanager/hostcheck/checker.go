package hostcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
)

// These are SQLSTATEs.
const (
	invalidParameterValue = "22023"
	undefinedObject       = "42704"
)

// Checker compares the needs of the catalogs with the host of the running server. It is safe for concurrent use.
type Checker struct {
	Sessions *host.Sessions

	mu         sync.Mutex
	postmaster int
	// known has the answers that hold until the server restarts, which is when it loads another C library or ICU.
	known map[string]string
}

// Check returns a condition for each need that the host does not meet. The databases' default collations are compared
// even without needs. A collation that a standby has not replayed yet counts as met. After an error, there may be more
// faults than Check returns.
func (c *Checker) Check(ctx context.Context, needs []fsm.HostNeed) (faults fsm.Conditions, err error) {
	var dirs directories
	err = c.Sessions.WithPeriodicConn(ctx, "check the collations and libraries", func(conn *pgx.Conn) error {
		const dirsSQL = `SELECT min(setting) FILTER (WHERE name = 'PKGLIBDIR'),
			min(setting) FILTER (WHERE name = 'SHAREDIR'), current_setting('dynamic_library_path') FROM pg_config()`
		if err := conn.QueryRow(ctx, dirsSQL).Scan(&dirs.lib, &dirs.share, &dirs.libraryPath); err != nil {
			return err
		}
		faults, err = c.checkDefaultCollations(ctx, conn)
		return err
	})
	if err != nil {
		return nil, err
	}
	_, _ = c.remember(defaultCollations, func() (string, error) { return "checked", nil })
	faults.Add(c.checkTablespaces()...)
	for _, need := range needs {
		users := coded.Database(need.Users)
		if c.isMissing(ctx, dirs, need) {
			faults.Add(fsm.HostNeedMissing.With(users, need.Kind, need.Name))
		} else if need.Version != "" && (need.Collation != 0 || need.Kind == fsm.NeedSortOrder) {
			version, fetchErr := c.findVersion(ctx, need)
			switch {
			case errors.Is(fetchErr, pgx.ErrNoRows) || pgxutil.State(fetchErr) == undefinedObject:
			case fetchErr != nil:
				err = cmp.Or(err, fetchErr)
			case version != need.Version && version != "":
				faults.Add(fsm.CollationMismatch.With(users, coded.AsFormer(need.Version), version))
			}
		}
	}
	outdated, extensionsErr := c.checkExtensions(ctx, needs)
	faults.Add(outdated...)
	return faults, cmp.Or(err, extensionsErr, ctx.Err())
}

// findVersion returns the version that the host provides for a collation or a sort order, or "" if it has no means to
// find that out.
func (c *Checker) findVersion(ctx context.Context, need fsm.HostNeed) (string, error) {
	if need.Kind == fsm.NeedSortOrder {
		return c.MeasureSortOrder(ctx)
	}
	return c.remember(versionQuestion(need), func() (string, error) { return c.fetchCollationVersion(ctx, need) })
}

// defaultCollations is the key in Checker.known which says that the databases' default collations have been compared.
const defaultCollations = "default collations"

// versionQuestion returns the key in Checker.known that exists once a locale's version has been compared.
func versionQuestion(need fsm.HostNeed) string {
	if need.Collation == 0 {
		return defaultCollations
	}
	return string(need.Kind) + " " + need.Name
}

// CheckWithoutServer returns the faults that are assumed while the running server does not complete a Check. Only that
// server knows its version of ICU, so a version that it has not reported yet counts as another one.
func (c *Checker) CheckWithoutServer(ctx context.Context, needs []fsm.HostNeed) fsm.Conditions {
	faults := CheckNewHost(ctx, c.Sessions.Host.Tools(), needs)
	for _, need := range needs {
		if need.Kind != fsm.NeedICULocale || need.Version == "" {
			continue
		}
		_, err := c.remember(versionQuestion(need), func() (string, error) { return "", errors.ErrUnsupported })
		if err != nil {
			faults.Add(fsm.CollationMismatch.With(coded.Database(need.Users), coded.AsFormer(need.Version), "unknown"))
		}
	}
	return faults
}

// checkDefaultCollations compares the version that PostgreSQL records for each database from version 15 on.
func (c *Checker) checkDefaultCollations(ctx context.Context, conn *pgx.Conn) (faults fsm.Conditions, err error) {
	if c.Sessions.Host.Tools().Version.Major() < 15 {
		return nil, nil
	}
	rows, _ := conn.Query(ctx, `SELECT array_agg(replace(datname::text, E'\\', E'\\\\')::bytea ORDER BY datname),
			datcollversion, here
		FROM pg_database, coalesce(pg_database_collation_actual_version(oid), 'none') here
		WHERE datallowconn AND datcollversion <> here GROUP BY 2, 3 ORDER BY 2, 3`)
	var databases [][]byte
	var recorded, here string
	_, err = pgx.ForEachRow(rows, []any{&databases, &recorded, &here}, func() error {
		var names []string
		for _, name := range databases {
			names = append(names, strings.ToValidUTF8(string(name), "?"))
		}
		faults.Add(fsm.CollationMismatch.With(coded.Database(message.List(names)), coded.AsFormer(recorded), here))
		return nil
	})
	return faults, err
}

// checkTablespaces finds the tablespaces whose files have vanished while the server was running.
func (c *Checker) checkTablespaces() (faults fsm.Conditions) {
	h := c.Sessions.Host
	links, _ := h.Account.ReadDir(h.DataPath("pg_tblspc")) // The health check reports an unreadable data directory.
	for _, link := range links {
		entries, err := h.Account.ReadDir(h.DataPath("pg_tblspc", link.Name()) + "/")
		hasFiles := slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), "PG_") })
		if !hasFiles && (err == nil || errors.Is(err, fs.ErrNotExist)) {
			faults.Add(fsm.HostNeedMissing.With("pg_tblspc", fsm.NeedTablespace, link.Name()))
		}
	}
	return faults
}

// directories says where the server looks for files.
type directories struct{ lib, share, libraryPath string }

// listPaths returns the paths at which the server would look for the file of a need.
func (d directories) listPaths(need fsm.HostNeed) (paths []string) {
	if need.Kind == fsm.NeedTextSearchFile {
		return []string{filepath.Join(d.share, "tsearch_data", need.Name)}
	}
	paths = []string{need.Name}
	// PostgreSQL 18 also searches the path for a name that begins with $libdir.
	if name := strings.TrimPrefix(need.Name, "$libdir/"); !strings.Contains(name, "/") {
		paths = []string{"$libdir/" + name}
		for _, dir := range filepath.SplitList(d.libraryPath) {
			paths = append(paths, dir+"/"+name)
		}
	}
	for i, path := range paths {
		paths[i] = strings.Replace(path, "$libdir", d.lib, 1)
		paths = append(paths, paths[i]+".so")
	}
	return paths
}

// isMissing reports whether a file or a locale of the C library is certainly not on the host.
func (c *Checker) isMissing(ctx context.Context, dirs directories, need fsm.HostNeed) bool {
	switch need.Kind {
	case fsm.NeedLibrary, fsm.NeedTextSearchFile:
		return !slices.ContainsFunc(dirs.listPaths(need), func(path string) bool {
			file, err := c.Sessions.Host.Account.Stat(host.ResolvePath(c.Sessions.Host.DataPath(), path))
			return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && (err != nil || !file.IsDir())
		})
	case fsm.NeedLocale:
		// The session is new, because a process that has missed a locale once does not look for it again.
		_, err := c.remember("installed "+need.Name, func() (string, error) {
			conn, err := c.Sessions.Connect(ctx, host.Quiet)
			if err != nil {
				return "", err
			}
			defer pgxutil.Close(conn)
			_, err = conn.Exec(ctx, "SELECT set_config('lc_monetary', $1, true)", need.Name)
			return "", err
		})
		return pgxutil.State(err) == invalidParameterValue
	}
	return false
}

// remember returns the answer to a question, and calls fetch only until it has succeeded for the running postmaster.
func (c *Checker) remember(question string, fetch func() (string, error)) (string, error) {
	pid, _ := c.Sessions.Host.Postmaster.Running()
	c.mu.Lock()
	if c.postmaster != pid || c.known == nil {
		c.postmaster, c.known = pid, map[string]string{}
	}
	known := c.known
	answer, isKnown := known[question]
	c.mu.Unlock()
	if isKnown {
		return answer, nil
	}
	answer, err := fetch()
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		known[question] = answer
	}
	return answer, err
}

// fetchCollationVersion returns the version that the host provides for the collation of a need.
func (c *Checker) fetchCollationVersion(ctx context.Context, need fsm.HostNeed) (version string, err error) {
	var database []byte
	var function uint32
	err = c.Sessions.WithQuietConn(ctx, "find a database", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT replace(datname::text, E'\\', E'\\\\')::bytea,
			'pg_collation_actual_version'::regproc::oid FROM pg_database WHERE oid = $1`, need.Database).
			Scan(&database, &function)
	})
	if err != nil {
		return "", err
	}
	err = c.Sessions.InDatabase(ctx, "check a collation", string(database), func(conn *pgx.Conn) (err error) {
		version, err = callFunction(ctx, conn.PgConn(), function, fmt.Sprint(need.Collation))
		return err
	}, host.Quiet)
	return cmp.Or(version, "none"), err
}

// callFunction calls a function through the protocol's fast path. A query would start Citus' maintenance daemon in the
// session's database, and on a standby that daemon can block replay.
func callFunction(ctx context.Context, conn *pgconn.PgConn, function uint32, argument string) (string, error) {
	conn.Frontend().Send(&pgproto3.FunctionCall{Function: function, Arguments: [][]byte{[]byte(argument)}})
	if err := conn.Frontend().Flush(); err != nil {
		return "", err
	}
	for {
		received, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return "", err
		}
		switch m := received.(type) {
		case *pgproto3.FunctionCallResponse:
			return string(m.Result), nil
		case *pgproto3.ErrorResponse:
			return "", pgconn.ErrorResponseToPgError(m)
		}
	}
}
