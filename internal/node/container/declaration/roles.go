package declaration

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// Roles names the application's roles. With Citus, a role that may create objects can become a superuser. So only the
// role for migrations may, and the application's role only reads and writes rows. Both names are empty if the
// containers create no roles.
type Roles struct {
	AppUser       string
	MigrationUser string `json:",omitempty"` // The tag keeps the stored digest of a cluster without roles unchanged.
}

// ListWithPasswords returns the roles that get their passwords from the container's files.
func (r Roles) ListWithPasswords() []string {
	if r.AppUser == "" {
		return nil
	}
	return []string{r.AppUser, r.MigrationUser}
}

// Create creates the roles that are missing on a group's primary. On the coordinator, it also grants them their rights
// in the named database, to which c must be connected. A role that exists keeps its rights.
func (r Roles) Create(ctx context.Context, c *pgx.Conn, database string, group fsm.GroupID) error {
	rows, _ := c.Query(ctx, `SELECT name FROM unnest($1::text[]) name
		WHERE name NOT IN (SELECT rolname FROM pg_roles)`, r.ListWithPasswords())
	missing, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(missing) == 0 {
		return err
	}
	var statements []string
	for _, name := range missing {
		statements = append(statements, "CREATE ROLE "+pgformat.QuoteIdent(name)+" LOGIN;")
	}
	sql := strings.Join(statements, "")
	if group == 0 { // Workers get the rights from Citus, so that a new one cannot restore revoked rights.
		sql = "BEGIN; SET LOCAL citus.enable_ddl_propagation = on;" + sql + r.formatGrants(database, missing) + "COMMIT"
	}
	_, err = c.Exec(ctx, sql)
	return err
}

// prepareDatabase gives the roles their rights in the database of the coordinator's session c, also on the workers.
func (r Roles) prepareDatabase(ctx context.Context, c *pgx.Conn, database string, isMain bool) error {
	var err error
	switch {
	case r.AppUser == "":
		return nil
	case isMain:
		err = r.Create(ctx, c, database, 0)
	default:
		err = r.grantOnce(ctx, c, database)
	}
	if err == nil {
		err = repeatGrants(ctx, c, r.MigrationUser, database)
	}
	if err != nil {
		return err
	}
	return citus.CopySchemaDefaults(ctx, c, r.MigrationUser)
}

// grantOnce grants the roles their rights if the database's privileges were never changed, so that revoked rights stay
// revoked.
func (r Roles) grantOnce(ctx context.Context, c *pgx.Conn, database string) error {
	unchanged, err := c.Exec(ctx, "SELECT FROM pg_database WHERE datname = $1 AND datacl IS NULL", database)
	if err != nil || unchanged.RowsAffected() == 0 {
		return err
	}
	// A major upgrade turns privileges that equal the defaults into NULL again. A grant to a superuser prevents that.
	mark := "GRANT CONNECT ON DATABASE " + pgformat.QuoteIdent(database) + " TO " + pgformat.ManagerRole
	return runSQL(ctx, c, r.formatGrants(database, []string{r.AppUser, r.MigrationUser})+mark)
}

// formatGrants returns the statements that give newRoles their rights. They must run in the named database.
func (r Roles) formatGrants(database string, newRoles []string) (sql string) {
	db := pgformat.QuoteIdent(database)
	app, owner := pgformat.QuoteIdent(r.AppUser), pgformat.QuoteIdent(r.MigrationUser)
	isAppNew, isOwnerNew := slices.Contains(newRoles, r.AppUser), slices.Contains(newRoles, r.MigrationUser)
	if isOwnerNew {
		sql += fmt.Sprintf("GRANT ALL ON DATABASE %s TO %s; GRANT ALL ON SCHEMA public TO %[2]s;", db, owner)
	}
	if isAppNew {
		sql += fmt.Sprintf("GRANT CONNECT ON DATABASE %s TO %s; GRANT USAGE ON SCHEMA public TO %[2]s;", db, app)
	}
	if isAppNew && isOwnerNew { // Otherwise the database is in use, and its roles may rely on these defaults.
		sql += fmt.Sprintf("REVOKE TEMPORARY ON DATABASE %s FROM PUBLIC;", db)
		sql += "REVOKE CREATE ON SCHEMA public FROM PUBLIC;" // PostgreSQL 14 grants this.
	}
	// The workers must get no defaults for tables, which would restore a right that a migration has revoked.
	return sql + fmt.Sprintf(`ALTER DEFAULT PRIVILEGES FOR ROLE %[1]s GRANT USAGE ON SCHEMAS TO %[2]s;
		ALTER DEFAULT PRIVILEGES FOR ROLE %[1]s GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO %[2]s;
		ALTER DEFAULT PRIVILEGES FOR ROLE %[1]s GRANT USAGE, SELECT ON SEQUENCES TO %[2]s;`, owner, app)
}
