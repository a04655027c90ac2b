package convert

import (
	"context"
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

// Each of these queries describes objects of the current database that stand in the way of an upgrade.
const (
	// Before version 17, pg_upgrade silently loses the position of a subscription.
	subscriptionsSQL = `SELECT format('subscription %I would lose its position: drop it', subname)
		FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
		WHERE datname = current_database() AND current_setting('server_version_num')::int < 170000`
	// Each distributed commit of Citus is prepared for a moment.
	preparedSQL = `SELECT format('transaction %L is prepared: commit it, or roll it back', gid)
		FROM pg_prepared_xacts WHERE database = current_database()
		AND NOT (gid ~ '^citus(_[0-9]+){4}$' AND prepared > now() - interval '10 s')`
	closedDatabasesSQL = `SELECT format('database %I is invalid, or needs ALLOW_CONNECTIONS %s', datname,
		(datname <> 'template0')::text) FROM pg_database
		WHERE current_database() = 'postgres' AND (datallowconn = (datname = 'template0') OR datconnlimit = -2)`
	trustHint = "if you trust that role, use --trust-owners"
	// PostgreSQL evaluates some expressions while it restores a schema, such as the constant parts of a partition key.
	ownersSQL = `SELECT format('role %I owns functions or domains, whose code PostgreSQL may run as the superuser '
		|| 'when it restores the schema: ` + trustHint + `', rolname) FROM pg_roles
		WHERE NOT rolsuper
		AND oid IN (SELECT proowner FROM pg_proc UNION SELECT typowner FROM pg_type WHERE typtype = 'd')`
	// Citus saves its metadata in the schema public. It would drop a user's table with one of its names, or read a
	// user's view as the superuser. Version 14 preloads no library in single-user mode.
	citusObstaclesSQL = `SELECT v FROM pg_extension, (
		SELECT 'Citus needs the schema public: create it' WHERE to_regnamespace('public') IS NULL
		UNION SELECT 'Citus cannot be upgraded from PostgreSQL 14 with this command: upgrade by hand'
			WHERE current_setting('server_version_num')::int < 150000
		UNION SELECT format('Citus needs the name public.%I: rename that object', name)
			FROM (SELECT relname, relnamespace FROM pg_class
				UNION SELECT typname, typnamespace FROM pg_type) n(name, ns)
			WHERE ns = to_regnamespace('public') AND starts_with(name, 'pg_dist_')
		UNION SELECT format('Citus needs the name of %s: rename that function', oid::regprocedure) FROM pg_proc
			WHERE proname = 'array_cat_agg' AND pronamespace <> 'pg_catalog'::regnamespace
		) obstacles(v) WHERE extname = 'citus'`
)

var errNotRestarted = message.Errorf("the server has not restarted since its adoption:\nHINT: run 'matriarch restart'")

// nullableChildrenSQL finds what pg_upgrade 18 refuses, but a rehearsal misses, because a dump repairs it.
const nullableChildrenSQL = `SELECT format('column %I of %s allows NULL, unlike in its parent: use SET NOT NULL',
		child.attname, inhrelid::regclass)
	FROM pg_inherits JOIN pg_attribute child ON child.attrelid = inhrelid
		JOIN pg_attribute parent ON (parent.attrelid, parent.attname) = (inhparent, child.attname)
	WHERE parent.attnum > 0 AND parent.attnotnull AND NOT child.attnotnull
		AND current_setting('server_version_num')::int < 180000`

func buildObstaclesSQL(o fsm.UpgradeOptions) string {
	queries := []string{subscriptionsSQL, preparedSQL, closedDatabasesSQL, citusObstaclesSQL}
	if o.To >= 18 {
		queries = append(queries, nullableChildrenSQL)
	}
	if !o.TrustOwners {
		queries = append(queries, ownersSQL)
	}
	return strings.Join(queries, " UNION ALL ")
}

// FindObstacles returns an error for each object of the running primary that stands in the way of an upgrade. Convert
// repeats the search when no client can add one any more.
func (c *Converter) FindObstacles(ctx context.Context, o fsm.UpgradeOptions) []error {
	databases, err := c.query(ctx, host.MaintenanceDB, databasesSQL)
	errs := []error{err}
	for _, database := range databases {
		obstacles, err := c.query(ctx, database, buildObstaclesSQL(o))
		errs = append(errs, err)
		for _, obstacle := range obstacles {
			err := fmt.Errorf("database %s: %s", database, obstacle)
			if cause, isOwner := strings.CutSuffix(obstacle, ": "+trustHint); isOwner {
				err = message.Errorf("database %s: %s:\nHINT: %s", database, cause, trustHint)
			}
			errs = append(errs, err)
		}
	}
	if !o.DropSlots {
		errs = append(errs, c.checkIdleSlots(ctx))
	}
	if !c.Files.UsesManagedIdent() {
		errs = append(errs, errNotRestarted)
	}
	return errs
}
