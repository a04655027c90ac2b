package citusjob

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/local/env"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/transport/rpc"
)

const (
	readInterval = time.Minute
	// retryInterval applies after an error and during a mismatch, so that a manual repair soon shows in the status.
	retryInterval      = 10 * time.Second
	versionReadTimeout = time.Minute
)

// noDatabase is the SQLSTATE of a login to a database that does not exist.
const noDatabase = "3D000"

// Monitor keeps the versions of Citus on the local server up to date. It reads them after each start and promotion, for
// each request of an operator, when clients begin to fail, and otherwise once a minute, in one database at a time.
type Monitor struct {
	env  *env.Env
	pg   *pgmanager.Instance
	wake poll.Signal

	reading sync.Mutex // keeps an older result from replacing a newer one
	turns   int        // the number of periodic reads; guarded by reading

	mu        sync.Mutex
	server    server // as the agent last saw it
	last      upgrade.Installation
	lastPID   int // the postmaster from which last was read
	searchPID int // the postmaster on which all databases were last searched for the extension
}

type server struct {
	postmaster  int
	isSettled   bool // The server is a primary that accepts clients, and no operation is in progress.
	clientsFail bool
}

// NewMonitor returns a Monitor for the server pg.
func NewMonitor(e *env.Env, pg *pgmanager.Instance) *Monitor {
	return &Monitor{env: e, pg: pg, wake: poll.NewSignal()}
}

// HandleCalls registers the handlers of the RPCs of an upgrade.
func (m *Monitor) HandleCalls() {
	citusops.ReadVersions.Handle(m.env.Router, rpc.NoRequest(m.readAll))
	citusops.UpdateExtensions.Handle(m.env.Router, rpc.NoAnswer(m.updateExtensions))
	citusops.FinishUpgrade.Handle(m.env.Router, rpc.NoAnswer(m.finishUpgrade))
}

// Versions returns the versions that were last read from the given postmaster. Run reads the versions again if,
// since the last call, the server has started, has become a settled primary, or has another client probe result.
func (m *Monitor) Versions(postmaster int, r fsm.Report, g fsm.Group) fsm.CitusVersions {
	now := server{
		postmaster: postmaster, clientsFail: !r.Clients.Failure.IsZero(),
		isSettled: r.Open && r.Role == fsm.RolePrimary && r.State == fsm.StateRunning && g.Op == nil,
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if postmaster != m.server.postmaster || now.isSettled && now != m.server {
		m.wake.Notify()
	}
	m.server = now
	if postmaster != m.lastPID {
		return fsm.CitusVersions{}
	}
	return m.last.CitusVersions
}

// Run reads the versions until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	for wait := readInterval; m.pg.Host.Citus; {
		scope := usedDatabases
		select {
		case <-ctx.Done():
			return nil
		case <-m.wake:
		case <-time.After(wait):
			if wait == readInterval {
				scope = nextDatabase
			}
		}
		in, err := m.refresh(ctx, scope)
		wait = readInterval
		if err != nil || in.IsMismatched() {
			wait = retryInterval
		}
		if err != nil {
			m.env.Log.Debug("could not read the versions of Citus", "error", err)
		}
	}
	return nil
}

func (m *Monitor) readAll(ctx context.Context) (upgrade.Installation, error) {
	return m.refresh(ctx, allDatabases)
}

// readScope selects the databases in which the extensions are read.
type readScope int

const (
	allDatabases  readScope = iota // An operator has requested them.
	usedDatabases                  // These are managed, or had the extension.
	nextDatabase                   // The used databases take turns.
)

// serverSQL reads the versions of the library and the package, and the databases that accept connections. Linux marks
// a mapped file as deleted once it has been replaced. A connection limit of -2 marks a partly dropped database.
const serverSQL = `SELECT coalesce(current_setting('citus.version', true), ''),
	coalesce((SELECT default_version FROM pg_available_extensions WHERE name = 'citus'), ''),
	coalesce(position('/citus.so (deleted)'::bytea IN pg_read_binary_file('/proc/self/maps', 0, 1 << 22, true)) > 0,
		false),
	pg_is_in_recovery(),
	ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname)`

// refresh reads the versions, and stores them for the report. It reads extensions only on a primary, and unless an
// operator has requested it, only on a settled one. A session in a database starts Citus' maintenance daemon, which on
// a future or new coordinator must not run before the Raft leader has corrected pg_dist_node.
func (m *Monitor) refresh(ctx context.Context, scope readScope) (in upgrade.Installation, err error) {
	m.reading.Lock()
	defer m.reading.Unlock()
	ctx, cancel := context.WithTimeout(ctx, versionReadTimeout)
	defer cancel()
	pid, _ := m.pg.Host.Postmaster.Running()
	in, databases, err := m.readServer(ctx)
	if err != nil {
		return in, err
	}
	m.mu.Lock()
	isSettled, isSearched := m.server.postmaster == pid && m.server.isSettled, m.searchPID == pid
	isSamePackage := in.Package == m.last.Package
	if m.lastPID == pid && databases != nil {
		in.Extensions = m.last.Extensions
	}
	m.mu.Unlock()

	readsExtensions := databases != nil && (scope == allDatabases || isSettled)
	if readsExtensions {
		if isSearched && scope != allDatabases {
			databases = m.selectUsed(databases, in.Extensions)
		}
		due := databases
		if isSearched && scope == nextDatabase && isSamePackage && len(databases) > 0 {
			m.turns++
			due = []string{databases[m.turns%len(databases)]}
		}
		in.Extensions, err = m.rereadExtensions(ctx, databases, due, in.Extensions)
	}
	in.CitusVersions = in.WithExtensions(in.Extensions...)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.last, m.lastPID = in, pid
	if readsExtensions && err == nil {
		m.searchPID = pid
	}
	return in, err
}

// rereadExtensions returns the extensions of the databases, in their order. It reads those of the databases that are
// due, and takes the others from known. One database that fails does not hide a mismatch in another.
func (m *Monitor) rereadExtensions(
	ctx context.Context, databases, due []string, known []fsm.CitusExtension,
) (all []fsm.CitusExtension, err error) {
	for _, name := range databases {
		found := slices.DeleteFunc(slices.Clone(known), func(e fsm.CitusExtension) bool { return e.Database != name })
		if slices.Contains(due, name) {
			var readErr error
			found, readErr = m.readExtensions(ctx, name)
			err = errors.Join(err, readErr)
		}
		all = append(all, found...)
	}
	return all, err
}

// selectUsed returns those of the databases that are managed, or that have one of the extensions.
func (m *Monitor) selectUsed(databases []string, extensions []fsm.CitusExtension) []string {
	managed := m.env.State().Cluster.Settings.Databases
	return slices.DeleteFunc(databases, func(name string) bool {
		return !slices.Contains(managed, name) &&
			!slices.ContainsFunc(extensions, func(e fsm.CitusExtension) bool { return e.Database == name })
	})
}

// readServer returns the versions of the library and the package. On a primary it also returns the databases, the
// managed ones first.
func (m *Monitor) readServer(ctx context.Context) (in upgrade.Installation, databases []string, err error) {
	var isStandby bool
	err = m.pg.Sessions.WithPeriodicConn(ctx, "read the versions of Citus", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, serverSQL).Scan(&in.Library, &in.Package, &in.IsLibraryReplaced, &isStandby, &databases)
	})
	switch {
	case err != nil:
		return in, nil, err
	case in.Library == "":
		return in, nil, errors.New("PostgreSQL has not loaded the Citus library")
	case in.Package == "":
		return in, nil, errors.New("the Citus package is not installed: PostgreSQL finds no citus.control")
	case isStandby:
		return in, nil, nil
	}
	managed := m.env.State().Cluster.Settings.Databases
	slices.SortStableFunc(databases, func(a, b string) int {
		return slices.Index(managed, b) - slices.Index(managed, a)
	})
	return in, databases, nil
}

// readExtensions returns the extensions of Citus in one database, citus before citus_columnar.
func (m *Monitor) readExtensions(ctx context.Context, database string) (found []fsm.CitusExtension, err error) {
	const sql = `SELECT current_database()::text, extname::text, extversion,
			coalesce((SELECT default_version FROM pg_available_extensions WHERE name = extname), '')
		FROM pg_extension WHERE extname IN ('citus', 'citus_columnar') ORDER BY extname`
	err = m.inDatabase(ctx, "read the extensions", database, func(c *pgx.Conn) (err error) {
		found, err = metadata.Collect(ctx, c, func(e *fsm.CitusExtension) []any {
			return []any{&e.Database, &e.Name, &e.Version, &e.Available}
		}, sql)
		return err
	}, host.Quiet)
	if pgxutil.State(err) == noDatabase { // The database has just been dropped.
		return nil, nil
	}
	return found, err
}

func (m *Monitor) inDatabase(
	ctx context.Context, action, database string, f func(*pgx.Conn) error, edits ...func(*pgx.ConnConfig),
) error {
	return m.pg.Sessions.InDatabase(ctx, fmt.Sprintf("%s in database %s", action, database), database, f, edits...)
}
