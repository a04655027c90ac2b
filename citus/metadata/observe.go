package metadata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// Querier runs SQL queries. Both a PostgreSQL connection and a transaction implement it.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// Collect runs a query and returns one T for each result row. The argument scanTargets returns pointers to the fields
// of a T, in the order of the query's columns.
func Collect[T any](ctx context.Context, q Querier, scanTargets func(*T) []any, sql string, args ...any) ([]T, error) {
	rows, _ := q.Query(ctx, sql, args...) // CollectRows returns the error.
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (v T, err error) {
		err = r.Scan(scanTargets(&v)...)
		return v, err
	})
}

// LocaleSQL is an expression on the row d of pg_database, whose value is a plan.Database.Locale in JSON. The columns
// of that table depend on the version of PostgreSQL.
const LocaleSQL = `(SELECT json_strip_nulls(json_build_object(
		'encoding', pg_encoding_to_char(d.encoding), 'lc_collate', d.datcollate, 'lc_ctype', d.datctype,
		'locale_provider', provider, coalesce(provider, 'icu') || '_locale', coalesce(datlocale, daticulocale),
		'icu_rules', daticurules))
	FROM jsonb_to_record(to_jsonb(d)) v (datlocprovider text, datlocale text, daticulocale text, daticurules text),
		LATERAL (SELECT CASE datlocprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' END) p (provider))`

// databaseSQL is an expression whose value is a plan.Database in JSON. It does not convert the names of roles, which
// may be invalid in the database's encoding.
const databaseSQL = `(SELECT json_build_object('locale', ` + LocaleSQL + `, 'connection_limit', datconnlimit,
	'access_digest', (
		SELECT sha256(replace(concat(datdba::regrole, ' ', string_agg(item, ' ' ORDER BY item)), '\', '\\')::bytea)
		FROM (SELECT concat_ws(' ', grantee::regrole, privilege_type, bool_or(is_grantable)) COLLATE "C"
			FROM aclexplode(coalesce(datacl, acldefault('d', datdba)))
			WHERE grantee IS DISTINCT FROM to_regrole('` + pgformat.ProbeRole + `')
			GROUP BY grantee, privilege_type) acl (item)))
	FROM pg_database d WHERE datname = current_database())`

// ObserveDatabase reads the properties of the session's database.
func ObserveDatabase(ctx context.Context, q Querier) (database plan.Database, err error) {
	err = q.QueryRow(ctx, "SELECT "+databaseSQL).Scan(&database)
	return database, err
}

const observeServer = `SELECT pg_is_in_recovery(),
	CASE WHEN pg_is_in_recovery() THEN 0 ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1,
		8))::bit(32)::bigint END,
	coalesce((SELECT extversion FROM pg_extension WHERE extname = 'citus'), ''),
	coalesce(current_setting('citus.version', true), ''),
	to_regclass('matriarch.conductor') IS NOT NULL AND to_regclass('matriarch.sequence_blocks') IS NOT NULL,
	coalesce(` + pgformat.SchemaObstacleSQL + `, ''),
	coalesce((SELECT json_agg(x) FROM (SELECT gid, database, owner AS user, extract(epoch
		FROM clock_timestamp() - prepared)::bigint AS seconds
		FROM pg_prepared_xacts ORDER BY starts_with(gid, 'citus_') DESC,
			rank() OVER (PARTITION BY database, substring(gid FROM '^citus_[0-9]+') ORDER BY prepared), prepared
		LIMIT 20) x), '[]'), ` + databaseSQL

// isExposedSQL is an expression whose value is plan.Ownership.IsExposed. Other sessions never look for a function in a
// temporary schema.
const isExposedSQL = `EXISTS (SELECT FROM pg_database
		WHERE datname = current_database() AND datdba NOT IN (SELECT oid FROM pg_authid WHERE rolsuper))
	OR EXISTS (SELECT FROM pg_shdepend
		WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
			AND classid = 'pg_proc'::regclass AND deptype = 'o'
			AND CASE WHEN refobjid NOT IN (SELECT oid FROM pg_authid WHERE rolsuper) THEN
				NOT (SELECT pg_is_other_temp_schema(pronamespace) FROM pg_proc WHERE oid = objid) END)`

// ownershipSQL is an expression whose value is a plan.Ownership in JSON. Its superusers may have no credentials.
const ownershipSQL = `(SELECT json_build_object(
		'owner', nullif(pg_get_userbyid(extowner), current_user), 'initial', pg_get_userbyid(10),
		'superusers', ARRAY(SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin AND rolname <> current_user
			AND (oid = 10 OR NOT ` + pgformat.IsOwnRoleSQL + `)),
		'is_exposed', ` + isExposedSQL + `)
	FROM pg_extension WHERE extname = 'citus')`

// nodesDigestSQL is an expression whose value is a digest of all rows of pg_dist_node.
const nodesDigestSQL = `(SELECT encode(sha256(convert_to(coalesce(string_agg(n::text, ' ' ORDER BY nodeid), ''),
	'UTF8')), 'hex') FROM pg_dist_node n)`

const observeNodes = `SELECT nodeid, groupid, nodename, nodeport, noderack, noderole::text, nodecluster::text, isactive,
	hasmetadata,
	coalesce(metadatasynced, false), shouldhaveshards, coalesce((to_jsonb(n) ->> 'nodeisclone')::bool, false),
	` + nodesDigestSQL + ` FROM pg_dist_node n ORDER BY nodeid`

// Observe reads a server's recovery state and timeline, and the Citus metadata of the connected database. It changes
// nothing. It fails if an ordinary role controls the schema matriarch.
func Observe(ctx context.Context, q Querier) (plan.Actual, error) {
	return observe(ctx, q, &nodeCache{})
}

// nodeCache holds a server's pg_dist_node as last read. Every server has the rows of all groups, so in a large cluster
// reconciliation would otherwise spend most of its time reading unchanged rows.
type nodeCache struct {
	digest string
	rows   []plan.Row
}

// prepared makes a session plan a statement only once. Planning the periodic queries costs ten times as much as running
// them. An update of the extension does not change the types of their results.
const prepared = pgx.QueryExecModeCacheStatement

func observe(ctx context.Context, q Querier, before *nodeCache) (plan.Actual, error) {
	var a plan.Actual
	var tl int64
	var obstacle string
	err := q.QueryRow(ctx, observeServer, prepared).Scan(
		&a.InRecovery, &tl, &a.Extension, &a.Library, &a.Ready, &obstacle, &a.Prepared, &a.Database)
	if err != nil {
		return plan.Actual{}, fmt.Errorf("reading the server's recovery state and extensions: %w", err)
	}
	if obstacle != "" {
		return plan.Actual{}, errors.New(obstacle)
	}
	a.Timeline = fsm.Timeline(tl)
	if a.Extension == "" {
		// Matriarch creates its tables after the extension, and DROP EXTENSION leaves them.
		a.ExtensionDropped = a.Ready
		a.Ready = false
		return a, nil
	}
	const local = `SELECT (SELECT groupid FROM pg_dist_local_group),
		coalesce((SELECT encode(sha256(convert_to(authinfo, 'UTF8')), 'hex')
		FROM pg_dist_authinfo WHERE rolename = current_user AND nodeid = 0), ''),
		` + nodesDigestSQL + `,
		(SELECT last_value + is_called::int FROM pg_dist_groupid_seq),
		(SELECT json_agg(rolename) FROM pg_dist_authinfo JOIN pg_roles ON rolname = rolename
			WHERE nodeid = 0 AND NOT ` + pgformat.IsOwnRoleSQL + `),
		(SELECT coalesce(json_object_agg(nodeid, poolinfo), '{}') FROM pg_dist_poolinfo),
		(SELECT coalesce(sum(i.xmin::text::bigint + r.xmin::text::bigint), 0)::bigint
			FROM pg_dist_authinfo i JOIN pg_authid r ON rolname = rolename), ` + ownershipSQL
	var digest string
	err = q.QueryRow(ctx, local, prepared).Scan(
		&a.LocalGroup, &a.AuthinfoHash, &digest, &a.NextGroup, &a.RolesWithPassword, &a.Pool, &a.PasswordVersion,
		&a.Ownership)
	if err != nil {
		return plan.Actual{}, fmt.Errorf("reading pg_dist_local_group: %w", err)
	}
	if digest != before.digest {
		if err := before.reload(ctx, q); err != nil {
			return plan.Actual{}, fmt.Errorf("reading pg_dist_node: %w", err)
		}
	}
	a.Rows = slices.Clone(before.rows)
	return a, nil
}

// reload reads the rows and their digest in one statement. An earlier digest could belong to other rows, and would
// match again if the table changed back. After an error, the cache is unchanged.
func (c *nodeCache) reload(ctx context.Context, q Querier) error {
	var digest string
	rows, err := Collect(ctx, q, func(r *plan.Row) []any {
		return []any{
			&r.NodeID, &r.Group, &r.Addr.Host, &r.Addr.Port, &r.Rack, &r.Role, &r.Cluster,
			&r.Active, &r.HasMetadata, &r.Synced, &r.TakesShards, &r.Clone, &digest,
		}
	}, observeNodes)
	if err == nil {
		*c = nodeCache{digest, rows}
	}
	return err
}

// WasDatabaseCreated reports whether Matriarch has recorded that a database existed on the server, even if it was
// dropped since. The session c must be connected to the database postgres, which holds the record.
func WasDatabaseCreated(ctx context.Context, c *pgx.Conn, database string) (created bool, err error) {
	_, err = c.Exec(ctx, pgformat.GuardSchemaSQL)
	if err == nil {
		err = c.QueryRow(ctx, pgformat.IsDatabaseRecordedSQL, database).Scan(&created)
	}
	if pgxutil.State(err) == pgformat.UndefinedTable {
		return false, nil
	}
	return created, err
}

// ObserveAll calls observeOne concurrently for the primary of each group in want. It returns the observations and the
// errors by group. Each group that has a primary appears in exactly one of the two maps.
func (d *Dialer) ObserveAll(
	ctx context.Context, want plan.Wanted,
	observeOne func(context.Context, fsm.GroupID, plan.Endpoint) (plan.Actual, error),
) (map[fsm.GroupID]plan.Actual, map[fsm.GroupID]error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	seen, failed := map[fsm.GroupID]plan.Actual{}, map[fsm.GroupID]error{}
	for g, at := range want.PrimaryEndpoints() {
		wg.Go(func() {
			a, err := observeOne(ctx, g, at)
			const noDatabase = "3D000"
			if pgxutil.State(err) == noDatabase {
				a = plan.Actual{Missing: true}
				err = d.Inspect(ctx, at.Addr, "postgres", func(ctx context.Context, c *pgx.Conn) error {
					if wasCreated, err := WasDatabaseCreated(ctx, c, at.Database); !wasCreated {
						return err
					}
					// The primary's agent may have created the database since the failed login.
					const isMissingSQL = "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname = $1)"
					return c.QueryRow(ctx, isMissingSQL, at.Database).Scan(&a.Dropped)
				})
			}
			a.Ownership.Superusers = slices.DeleteFunc(a.Ownership.Superusers, func(role string) bool {
				return role != d.Superuser() && !slices.Contains(a.RolesWithPassword, role)
			})
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[g] = fmt.Errorf("could not read the Citus metadata of group %d at %s: %w", g, at.Addr, err)
				return
			}
			seen[g] = a
		})
	}
	wg.Wait()
	return seen, failed
}

// ObserveSession reads a server's state and Citus metadata through the session s, with a timeout. If locks blocked the
// read, the error names the blocking transactions.
func (d *Dialer) ObserveSession(ctx context.Context, s *Session) (a plan.Actual, err error) {
	err = d.withBlockersInError(ctx, s.Conn, func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, d.Scale(ObserveTimeout))
		defer cancel()
		if s.IsPeriodic {
			err = pgxutil.SuspendLogging(ctx, s.Conn)
		}
		if err == nil {
			a, err = observe(ctx, s, &s.nodes)
		}
		return err
	})
	return a, err
}

// ObserveOnce opens a session, reads the server's state and Citus metadata, and closes the session.
func (d *Dialer) ObserveOnce(ctx context.Context, term uint64, at plan.Endpoint) (plan.Actual, error) {
	c, err := d.Dial(ctx, term, at.Addr, at.Database, CancelGrace)
	if err != nil {
		return plan.Actual{}, err
	}
	defer pgxutil.Close(c)
	return d.ObserveWithPackage(ctx, &Session{Conn: c})
}

// ObserveWithPackage is ObserveSession, and also reads the version of the Citus package on the server's host.
func (d *Dialer) ObserveWithPackage(ctx context.Context, s *Session) (plan.Actual, error) {
	a, err := d.ObserveSession(ctx, s)
	if err != nil {
		return a, err
	}
	ctx, cancel := context.WithTimeout(ctx, d.Scale(ObserveTimeout))
	defer cancel()
	const available = "SELECT coalesce((SELECT default_version FROM pg_available_extensions WHERE name = 'citus'), '')"
	err = s.QueryRow(ctx, available).Scan(&a.Package)
	return a, Wrap(err, "reading the version of the Citus package")
}
