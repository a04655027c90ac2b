package citus

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// schemaDefaultsSQL lists the default privileges with which roles let other roles use their new schemas, each with the
// statement that grants it. Citus creates a schema on the workers without the privileges that it has on the
// coordinator, so each worker needs these defaults. Tables and sequences are copied with their privileges.
const schemaDefaultsSQL = `SELECT defaclrole, grantee, format(
		'ALTER DEFAULT PRIVILEGES FOR ROLE %s GRANT USAGE ON SCHEMAS TO %s',
		defaclrole::regrole, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')) AS statement
	FROM pg_default_acl, aclexplode(defaclacl)
	WHERE defaclobjtype = 'n' AND privilege_type = 'USAGE' AND grantee <> defaclrole`

// CopySchemaDefaults gives the registered workers the default privileges of a role on its new schemas. The session c is
// on the coordinator. Without Citus, the function does nothing.
func CopySchemaDefaults(ctx context.Context, c *pgx.Conn, role string) error {
	found, err := c.Exec(ctx, "SELECT WHERE to_regproc('pg_catalog.run_command_on_workers') IS NOT NULL")
	if err != nil || found.RowsAffected() == 0 {
		return err
	}
	var failures string
	err = c.QueryRow(ctx, `SELECT coalesce(string_agg(nodename || ': ' || result, '; '), '')
		FROM (`+schemaDefaultsSQL+` AND pg_get_userbyid(defaclrole) = $1) d, run_command_on_workers(statement)
		WHERE NOT success`, role).Scan(&failures)
	if err == nil && failures != "" {
		return fmt.Errorf("could not copy the default privileges of role %s: %s", role, failures)
	}
	return err
}

// readAccessSQL returns the roles that own the session's database or have privileges on it, and the statements that
// give another server's database the same owner, connection limit and privileges. Each grantor grants its own
// privileges, so that a later REVOKE has the same effect on all nodes. The client probe's role is listed separately.
// The roles and the statements include those of schemaDefaultsSQL.
const readAccessSQL = `WITH d AS (SELECT * FROM pg_database WHERE datname = current_database()),
	acl AS (SELECT a.* FROM d, aclexplode(coalesce(datacl, acldefault('d', datdba))) WITH ORDINALITY a
		WHERE grantee IS DISTINCT FROM to_regrole('` + pgformat.ProbeRole + `')),
	defaults AS (` + schemaDefaultsSQL + `)
	SELECT ARRAY(SELECT rolname::text FROM pg_roles WHERE oid = datdba OR oid IN (SELECT grantee FROM acl)
			OR oid IN (SELECT unnest(ARRAY[defaclrole, grantee]) FROM defaults)),
		format('ALTER DATABASE %I OWNER TO %s; ALTER DATABASE %1$I CONNECTION LIMIT %3$s',
			datname, datdba::regrole, datconnlimit),
		ARRAY(SELECT format('SET LOCAL ROLE %s; GRANT %s ON DATABASE %I TO %s %s; SET LOCAL ROLE NONE',
			grantor::regrole, privilege_type, datname, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
			CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END) FROM acl ORDER BY grantor <> datdba, ordinality)
			|| ARRAY(SELECT statement FROM defaults),
		EXISTS (SELECT FROM aclexplode(datacl) WHERE grantee = to_regrole('` + pgformat.ProbeRole + `'))
	FROM d`

// createRolesSQL returns the statements that create those of the roles $1 that are missing. These roles cannot log in
// until Citus sends their attributes.
const createRolesSQL = `SELECT format('CREATE ROLE %I', name) FROM unnest($1::text[]) name
	WHERE name NOT IN (SELECT rolname FROM pg_roles)`

// revokeAllSQL returns the statements that revoke all privileges on the session's database.
const revokeAllSQL = `SELECT DISTINCT format('REVOKE ALL ON DATABASE %I FROM %s CASCADE',
		datname, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'))
	FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE datname = current_database()`

// admitProbeSQL returns the statement that lets the client probe connect, unless another role controls the probe's.
var admitProbeSQL = `SELECT format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), rolname) FROM pg_roles
	WHERE rolname = '` + pgformat.ProbeRole + `' AND ` + pgformat.Role{Name: pgformat.ProbeRole}.ObstacleSQL() +
	` IS NULL`

// copyAccess carries out the step plan.CopyAccess. The worker is not registered yet, so Citus sends it no GRANT.
func (r *round) copyAccess(ctx context.Context, g fsm.GroupID) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	coordinator, err := r.session(ctx, r.want.PrimaryEndpoints()[0])
	if err != nil {
		return err
	}
	var roles, grants []string
	var alter string
	var admitsProbe bool
	if err := coordinator.QueryRow(ctx, readAccessSQL).Scan(&roles, &alter, &grants, &admitsProbe); err != nil {
		return fmt.Errorf("could not read the privileges on the coordinator's database: %w", err)
	}
	err = r.write(ctx, g, metadata.KeepMembers, metadata.Routine, func(ctx context.Context, tx pgx.Tx) error {
		if err := execAll(ctx, tx, "SET LOCAL citus.enable_ddl_propagation = off"); err != nil {
			return err
		}
		if err := execGenerated(ctx, tx, createRolesSQL, roles); err != nil {
			return err
		}
		if err := execGenerated(ctx, tx, revokeAllSQL); err != nil {
			return err
		}
		if err := execAll(ctx, tx, append([]string{alter}, grants...)...); err != nil || !admitsProbe {
			return err
		}
		return execGenerated(ctx, tx, admitProbeSQL)
	})
	return metadata.Wrap(err, "could not copy the privileges on the database to group %d", g)
}

// checkAccessCopied returns an error if step adds a worker, and the privileges on the coordinator's database have
// changed since they were copied. The transaction must have locked pg_dist_node, so that a later REVOKE waits, and
// reaches the worker through Citus.
func (r *round) checkAccessCopied(ctx context.Context, tx pgx.Tx, step plan.Step) error {
	add, isAdd := step.(plan.AddNode)
	if !isAdd {
		return nil
	}
	current, err := metadata.ObserveDatabase(ctx, tx)
	if err == nil && current.AccessDigest != r.seen[add.Group].Database.AccessDigest {
		return fmt.Errorf("the privileges on the database changed while group %d was being added", add.Group)
	}
	return err
}

// execGenerated runs the statements that a query returns.
func execGenerated(ctx context.Context, tx pgx.Tx, query string, args ...any) error {
	statements, err := metadata.Collect(ctx, tx, func(s *string) []any { return []any{s} }, query, args...)
	if err != nil {
		return err
	}
	return execAll(ctx, tx, statements...)
}

func execAll(ctx context.Context, tx pgx.Tx, statements ...string) error {
	for _, sql := range statements {
		if _, err := tx.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}
