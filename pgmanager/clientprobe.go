package pgmanager

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// ClientProbe uses the local primary as an application would, through the ordinary role pgformat.ProbeRole.
type ClientProbe struct {
	host     *host.Host
	sessions *host.Sessions
	logins   *LoginGuard
}

// statementLimit is the time after which the statements of a client probe are cancelled. The login has no limit,
// because the server process would keep waiting, and hold its connection slot.
const statementLimit = 30 * time.Second

// Run logs in to a database over TCP, and checks that the session may write. If commits is set, it also commits a
// transaction. On a Citus coordinator it then queries every worker. Run calls onStep before each step, and returns the
// zero value if all steps succeed. The argument security is how nodes authenticate to each other. If the probe's own
// access is incomplete, Run repairs it for the next call.
func (p *ClientProbe) Run(
	ctx context.Context, database string, commits bool, security pgformat.Security, onStep func(fsm.ProbeStep),
) fsm.ProbeFailure {
	failure := fsm.ProbeFailure{Database: database}
	err := p.runSteps(ctx, database, commits, security, func(step fsm.ProbeStep) {
		failure.Step = step
		onStep(step)
	})
	if err == nil || pgxutil.State(err) == tooManyConnections && p.isWorkerWithoutClients(ctx, database) {
		return fsm.ProbeFailure{}
	}
	failure.Error = describeFailure(err)
	if wrong, ok := errors.AsType[*settingError](err); ok {
		failure.IsDatabaseReadOnly = wrong.isDatabaseReadOnly
	}
	if w, ok := errors.AsType[*workerError](err); ok {
		failure.Worker = w.group
	}
	var repairErr error
	switch {
	case failure.Step == fsm.ProbeLogin && pgxutil.State(err) == insufficientPrivilege:
		repairErr = p.grantConnect(ctx, database)
	case failure.Worker != 0 && !p.host.UsesCertificates(security):
		repairErr = p.storeWorkerPassword(ctx, database)
	}
	if repairErr != nil {
		p.host.Log.Debug("could not repair the access of the client probe", "error", repairErr)
	}
	return failure
}

const tooManyConnections = "53300"

// isWorkerWithoutClients reports whether the server is a Citus worker that is configured to refuse every ordinary
// client. The coordinator's probe covers such a worker.
func (p *ClientProbe) isWorkerWithoutClients(ctx context.Context, database string) (refusesClients bool) {
	const sql = `SELECT groupid > 0 AND current_setting('citus.max_client_connections') = '0'
		FROM pg_catalog.pg_dist_local_group`
	read := func(c *pgx.Conn) error { return c.QueryRow(ctx, sql).Scan(&refusesClients) }
	return p.host.Citus && p.sessions.InDatabase(ctx, "read the limit on clients", database, read) == nil &&
		refusesClients
}

func (p *ClientProbe) runSteps(
	ctx context.Context, database string, commits bool, security pgformat.Security, onStep func(fsm.ProbeStep),
) error {
	onStep(fsm.ProbeLogin)
	var warning string
	stopWatching := p.logins.watch(ctx)
	c, err := p.sessions.ConnectAsClient(ctx, database, security, func(_ *pgconn.PgConn, n *pgconn.Notice) {
		warning = n.Message
	})
	stopWatching()
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	ctx, cancel := context.WithTimeout(ctx, statementLimit)
	defer cancel()
	onStep(fsm.ProbeWrite)
	if err := p.checkWritable(ctx, c); err != nil {
		return err
	}
	if commits { // A commit whose wait for the standbys is cancelled still reports success.
		if _, err := c.Exec(ctx, writeSQL); err != nil || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
	}
	if !p.host.Citus {
		return nil
	}
	if err := checkTwoPhaseCommit(ctx, c); err != nil {
		return err
	}
	if database == host.MaintenanceDB { // It is also probed if no database is managed, and then need not have Citus.
		found, err := c.Exec(ctx, "SELECT FROM pg_extension WHERE extname = 'citus'")
		if err != nil || found.RowsAffected() == 0 {
			return err
		}
	}
	var isCoordinator bool
	if err := c.QueryRow(ctx, readMetadataSQL).Scan(&isCoordinator, nil, nil, nil, nil); err != nil || !isCoordinator {
		return err
	}
	onStep(fsm.ProbeWorkers)
	err = queryWorkers(ctx, c)
	if w, ok := errors.AsType[*workerError](err); ok && !w.hasWrongResult {
		// master_run_on_worker does not say why a connection failed, but this function sends the cause as a warning.
		warning = ""
		if _, err := c.Exec(ctx, "SELECT count(*) FROM get_global_active_transactions()"); err == nil && warning != "" {
			w.message += "; " + warning
		}
	}
	return err
}

// writeSQL needs a transaction ID, writes WAL, and waits for its commit as the session's synchronous_commit demands. It
// uses no table, because a table would appear in the user's dumps and publications. The message is rolled back, so that
// the consumers of logical slots do not receive it.
//
// The message also distinguishes the commit from a client's (see pgformat.WALScanner.FindLastCommit). An adopted server
// may run with wal_level=replica instead of logical. Its WAL then does not say to which transaction a savepoint
// belongs. Such a server has no logical slots, so it gets a message outside the savepoint too.
const writeSQL = beginHiddenWriteSQL + "SELECT " + emitMessage + endHiddenWriteSQL

const beginHiddenWriteSQL = `BEGIN; SELECT ` + emitMessage + `
	WHERE coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) <> 'logical';
	SAVEPOINT probe; `

const endHiddenWriteSQL = "; ROLLBACK TO probe; COMMIT"

const emitMessage = "pg_logical_emit_message(true, 'matriarch', 'probe'::text)"

const readOnlyParameter = "transaction_read_only"

// settingError means that a parameter of the probe's session forbids writes.
type settingError struct {
	name, value, required string
	isDatabaseReadOnly    bool // see fsm.ProbeFailure
}

func (e *settingError) Error() string {
	return fmt.Sprintf("%s is %q in new sessions, and writes require %q", e.name, e.value, e.required)
}

// checkWritable returns an error if the session's settings forbid writes to tables. They do not affect writeSQL.
func (p *ClientProbe) checkWritable(ctx context.Context, c *pgx.Conn) error {
	// The server reports these two parameters at the login, so no statement has to appear in its log.
	if c.PgConn().ParameterStatus("in_hot_standby") == "on" {
		return &settingError{name: readOnlyParameter, value: "on", required: "off"}
	}
	if value := c.PgConn().ParameterStatus("default_" + readOnlyParameter); value != "off" {
		return &settingError{readOnlyParameter, value, "off", isReadOnlyForAllRoles(ctx, c)}
	}
	if !p.host.Citus {
		return nil
	}
	for _, setting := range [][2]string{{"citus.use_secondary_nodes", "never"}, {"citus.cluster_name", "default"}} {
		var value string
		if err := c.QueryRow(ctx, "SHOW "+setting[0]).Scan(&value); err != nil {
			return err
		}
		if value != setting[1] {
			return &settingError{name: setting[0], value: value, required: setting[1]}
		}
	}
	return nil
}

// isReadOnlyForAllRoles reports whether default_transaction_read_only is on in the session, and was not set for the
// session's role alone. It returns false if the query fails.
func isReadOnlyForAllRoles(ctx context.Context, c *pgx.Conn) bool {
	found, err := c.Exec(ctx, `SELECT FROM pg_settings
		WHERE name = 'default_transaction_read_only' AND setting = 'on' AND source NOT IN ('user', 'database user')`)
	return err == nil && found.RowsAffected() > 0
}

// checkTwoPhaseCommit returns an error if Citus cannot commit a transaction that writes to several groups. The probe
// cannot try that itself, because it has no distributed table.
func checkTwoPhaseCommit(ctx context.Context, c *pgx.Conn) error {
	const sql = `SELECT (SELECT count(*) FROM pg_prepared_xacts) >= current_setting('max_prepared_transactions')::int,
		(SELECT coalesce(min(pid), 0) FROM pg_locks
			WHERE granted AND relation = to_regclass('pg_catalog.pg_dist_transaction')
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
			AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))`
	var isFull bool
	var locker int
	switch err := c.QueryRow(ctx, sql).Scan(&isFull, &locker); {
	case err != nil:
		return err
	case isFull:
		return errors.New("max_prepared_transactions is reached, so distributed transactions cannot commit")
	case locker != 0:
		return fmt.Errorf("process %d has locked pg_dist_transaction, so distributed transactions cannot commit",
			locker)
	}
	return nil
}

// readMetadataSQL reads the catalogs that Citus needs to plan and commit a distributed write. It fails or waits, like
// such a write, if a catalog is unreadable or locked. Its first column is true on the coordinator.
const readMetadataSQL = `SELECT EXISTS (SELECT FROM pg_dist_local_group WHERE groupid = 0),
	EXISTS (TABLE pg_dist_partition), EXISTS (TABLE pg_dist_shard),
	EXISTS (TABLE pg_dist_placement), EXISTS (TABLE pg_dist_transaction)`

// workersSQL runs a query on the primary of every worker group, through Citus' own connections and poolers. Its
// parameter is the query.
const workersSQL = `WITH workers AS (
		SELECT groupid, nodename, nodeport FROM pg_dist_node
		WHERE groupid > 0 AND noderole = 'primary' AND isactive)
	SELECT w.groupid, r.success, r.result
	FROM (SELECT array_agg(nodename) AS names, array_agg(nodeport) AS ports, array_agg($1::text) AS queries
			FROM workers HAVING count(*) > 0) a,
		master_run_on_worker(a.names, a.ports, a.queries, true) r
		JOIN workers w ON (w.nodename, w.nodeport) = (r.node_name, r.node_port)
	ORDER BY w.groupid`

// writableGroupSQL returns a worker's group number if the worker accepts writes, and -1 otherwise. Every name is
// qualified, because the search_path of Citus' connections is not under Matriarch's control.
const writableGroupSQL = `SELECT CASE WHEN pg_catalog.current_setting('transaction_read_only')::pg_catalog.bool
	THEN -1 ELSE groupid END FROM pg_catalog.pg_dist_local_group`

// workerError means that a Citus coordinator could not use a worker.
type workerError struct {
	group          fsm.GroupID
	hasWrongResult bool // The query has succeeded, so the connection works.
	message        string
}

func (e *workerError) Error() string { return e.message }

// queryWorkers makes a Citus coordinator query every worker, and returns the first failure.
func queryWorkers(ctx context.Context, c *pgx.Conn) error {
	var (
		group     fsm.GroupID
		succeeded bool
		result    string
	)
	rows, _ := c.Query(ctx, workersSQL, writableGroupSQL)
	_, err := pgx.ForEachRow(rows, []any{&group, &succeeded, &result}, func() error {
		switch {
		case !succeeded:
			return &workerError{group, false, result}
		case result != fmt.Sprint(int(group)):
			return &workerError{group, true, "the server that answered is read-only, or belongs to another group"}
		}
		return nil
	})
	return err
}

// grantConnect lets the probe's role connect to a database that is closed to PUBLIC. It grants nothing unless another
// ordinary role may connect, because the probe must fail if every application is locked out. It also grants nothing
// if someone else controls the probe's role.
func (p *ClientProbe) grantConnect(ctx context.Context, database string) error {
	return p.sessions.WithConn(ctx, "grant CONNECT on database "+database, func(c *pgx.Conn) error {
		var isNeeded bool
		err := c.QueryRow(ctx, `SELECT NOT has_database_privilege($1::name, $2::text, 'CONNECT') AND EXISTS (
				SELECT FROM pg_roles
				WHERE rolcanlogin AND NOT rolsuper AND has_database_privilege(oid, $2, 'CONNECT'))
				AND `+pgformat.Role{Name: pgformat.ProbeRole}.ObstacleSQL()+` IS NULL`,
			pgformat.ProbeRole, database).Scan(&isNeeded)
		if err == nil && isNeeded {
			_, err = c.Exec(ctx, "GRANT CONNECT ON DATABASE "+pgformat.QuoteIdent(database)+" TO "+pgformat.ProbeRole)
		}
		return err
	})
}

// storeWorkerPassword stores the probe's password in pg_dist_authinfo, for a cluster whose nodes do not use
// certificates. The password travels as COPY data, so that it appears in no statement.
func (p *ClientProbe) storeWorkerPassword(ctx context.Context, database string) error {
	want := "password=" + p.sessions.Passwords().Probe()
	return p.sessions.InDatabase(ctx, "update pg_dist_authinfo", database, func(c *pgx.Conn) error {
		return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
			const ownRow = " FROM pg_dist_authinfo WHERE nodeid = 0 AND rolename = '" + pgformat.ProbeRole + "'"
			var stored string
			err := tx.QueryRow(ctx, "SELECT coalesce(min(authinfo), '')"+ownRow).Scan(&stored)
			if err != nil || stored == want {
				return err
			}
			if _, err := tx.Exec(ctx, "SET LOCAL log_error_verbosity = terse; DELETE"+ownRow); err != nil {
				return err
			}
			row := strings.NewReader("0\t" + pgformat.ProbeRole + "\t" + want + "\n")
			const copyRow = "COPY pg_dist_authinfo (nodeid, rolename, authinfo) FROM STDIN"
			_, err = tx.Conn().PgConn().CopyFrom(ctx, row, copyRow)
			return err
		})
	})
}
