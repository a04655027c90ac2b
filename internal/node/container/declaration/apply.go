package declaration

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// restartTimeout bounds the restart of one server.
const restartTimeout = 5 * time.Minute

// FailedError reports a failure that probably needs the operator. Any other error of this package means that the
// cluster is not ready for the next step yet.
type FailedError struct{ Err error }

func (e FailedError) Error() string { return e.Err.Error() }

// Applier applies declarations. It must run beside the coordinator's primary.
type Applier struct {
	// InDatabase calls use with a superuser's session in a database of the local server.
	InDatabase func(ctx context.Context, database string, use func(*pgx.Conn) error) error

	hasRunInitSQL bool // The first-start SQL has committed, although the cluster state may not say so yet.
}

// Apply changes the configuration, restarts the servers that need it, and runs the declaration's SQL. After an error,
// the next call continues the work.
func (a *Applier) Apply(ctx context.Context, r *ops.Runner, status view.Status, d Declaration) error {
	record := d.newRecord(status.State)
	if record.Digest != status.State.Cluster.Declaration.Digest {
		if err := a.checkExtensionsAvailable(ctx, d.Extensions); err != nil {
			return err
		}
		if err := configure(ctx, r, status, d); err != nil {
			return err
		}
		if err := r.Submit(ctx, fsm.DeclarationPut{Record: record}); err != nil {
			return err
		}
	}
	status, err := ops.ReadCluster(ctx, r)
	if err != nil {
		return err
	}
	s := status.State
	for _, database := range d.ListDatabases() {
		err := a.InDatabase(ctx, database, func(c *pgx.Conn) error { return CheckRegistered(ctx, c, s, s.GroupIDs()) })
		if err != nil {
			return err
		}
	}
	if err := restartPendingServers(ctx, r, status); err != nil {
		return err
	}
	if err := a.runAllSQL(ctx, s, d); err != nil {
		return err
	}
	record.IsComplete, record.IsInitialized = true, true
	return r.Submit(ctx, fsm.DeclarationPut{Record: record})
}

func (a *Applier) checkExtensionsAvailable(ctx context.Context, names []string) error {
	return a.InDatabase(ctx, host.MaintenanceDB, func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, "SELECT name::text FROM pg_available_extensions")
		available, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if missing := ops.Subtract(names, available); err == nil && len(missing) > 0 {
			return FailedError{fmt.Errorf("nothing was changed: the image does not have the extensions %q", missing)}
		}
		return err
	})
}

// configure lets every server validate the declared settings, parameters and access rules, and then commits them.
func configure(ctx context.Context, r *ops.Runner, status view.Status, d Declaration) error {
	current := status.State.Cluster.Settings
	next, groupValues, err := d.PlanSettings(current, status.State.Cluster.Declaration.Settings)
	if err != nil {
		return err
	}
	_, err = r.Configure(ctx, status, ops.ConfigOptions{
		Edit:             func(s *fsm.State) (fsm.ConfigChange, error) { return d.planChange(s, r.By) },
		CreateRepository: next.Backups.Tool != current.Backups.Tool || next.Backups.Name != current.Backups.Name,
		HasNoForceFlag:   true, NoWait: true,
	})
	if ops.IsError[*ops.InvalidError](err) {
		return FailedError{err}
	}
	if err != nil || len(groupValues) == 0 {
		return err
	}
	for _, id := range status.State.GroupIDs() {
		if err := r.Submit(ctx, fsm.GroupSet{Group: id, Values: groupValues, By: r.By}); err != nil {
			return err
		}
	}
	return nil
}

// CheckRegistered returns an error unless the groups are active in pg_dist_node of the session's database. A table
// that is distributed earlier would get no shards on them. Without Citus, the function returns nil.
func CheckRegistered(ctx context.Context, c *pgx.Conn, s *fsm.State, groups []fsm.GroupID) error {
	for _, id := range groups {
		if g := s.Groups[id]; g.Retired || g.Lost || !s.Cluster.Settings.Citus {
			continue
		}
		found, err := c.Exec(ctx, "SELECT FROM pg_dist_node WHERE groupid = $1 AND isactive", int(id))
		if err != nil {
			return err
		}
		if found.RowsAffected() == 0 {
			return fmt.Errorf("group %d is not registered with Citus yet: see 'matriarch citus status'", id)
		}
	}
	return nil
}

// restartPendingServers restarts, one by one, the servers whose parameters need that.
func restartPendingServers(ctx context.Context, r *ops.Runner, status view.Status) error {
	s := status.State
	for _, n := range s.Servers() {
		switch _, isDown := status.Silence(n.ID); {
		case isDown:
		case n.Report.Parameters < s.RevisionOf(n.ID):
			return fmt.Errorf("node %s has not read the new parameters yet", n.Name)
		case n.Report.Conditions.Has(fsm.SettingsReverted):
			reverted := n.Report.Conditions.Find(fsm.SettingsReverted).String()
			return FailedError{fmt.Errorf("node %s: %s", n.Name, reverted)}
		}
	}
	options := ops.RestartOptions{Groups: s.GroupIDs(), OnlyPending: true, Timeout: restartTimeout}
	plan, err := r.PlanRestart(ctx, s, options)
	if err != nil {
		return err
	}
	if err := plan.Run(ctx); err != nil {
		return FailedError{err}
	}
	return nil
}

// runAllSQL creates the extensions, and lets the application use the additional databases. In a new cluster that was
// not restored, it then runs the first-start SQL.
func (a *Applier) runAllSQL(ctx context.Context, s *fsm.State, d Declaration) error {
	isEmpty := !s.Cluster.Declaration.IsInitialized && s.Cluster.Origin.Source == nil
	for _, database := range d.ListDatabases() {
		err := a.InDatabase(ctx, database, func(c *pgx.Conn) error {
			for _, name := range d.Extensions {
				if err := createExtension(ctx, c, name, isEmpty); err != nil {
					return err
				}
			}
			return d.prepareDatabase(ctx, c, database, database == d.MainDatabase)
		})
		if err != nil {
			return fmt.Errorf("could not prepare database %s: %w", database, err)
		}
	}
	if !isEmpty || a.hasRunInitSQL {
		return nil
	}
	// The objects must belong to the DBA's superuser. That role is safe here, because no other role can log in yet.
	const asDBA = "SELECT set_config('session_authorization', rolname, true) FROM pg_roles WHERE oid = 10;"
	err := a.InDatabase(ctx, d.MainDatabase, func(c *pgx.Conn) error { return runSQL(ctx, c, asDBA+d.InitSQL) })
	if err != nil {
		return fmt.Errorf("could not run initSQL: %w", err)
	}
	a.hasRunInitSQL = true
	return nil
}

// createExtension creates an extension in the schema public, unless it exists. The argument isEmpty means that no
// ordinary role has ever logged in. Otherwise the extension's script could call such a role's functions as a superuser,
// so it runs in a new schema. See "Security Considerations for Extensions" in PostgreSQL's manual.
func createExtension(ctx context.Context, c *pgx.Conn, name string, isEmpty bool) error {
	var exists, isTrusted, canMove bool
	err := c.QueryRow(ctx, `SELECT installed_version IS NOT NULL, trusted, relocatable AND requires IS NULL
		FROM pg_available_extensions JOIN pg_available_extension_versions USING (name)
		WHERE name = $1 AND version = default_version`, name).Scan(&exists, &isTrusted, &canMove)
	switch {
	case err != nil || exists:
		return err
	case isEmpty || isTrusted:
		return runSQL(ctx, c, "CREATE EXTENSION "+pgformat.QuoteIdent(name))
	case canMove:
		return runSQL(ctx, c, fmt.Sprintf(`CREATE SCHEMA %[2]s; CREATE EXTENSION %[1]s SCHEMA %[2]s;
			ALTER EXTENSION %[1]s SET SCHEMA public; DROP SCHEMA %[2]s`, pgformat.QuoteIdent(name), "new_"+rand.Text()))
	}
	return FailedError{message.Errorf("cannot add extension %s, because its script could run the application's "+
		"functions as a superuser:"+
		"\nHINT: review them, and run CREATE EXTENSION with 'matriarch psql'", name)}
}

// runSQL runs statements in one transaction, with public as the default schema. Citus propagates them to the workers.
func runSQL(ctx context.Context, c *pgx.Conn, sql string) error {
	// Matriarch's sessions disable event triggers from PostgreSQL 17 on. Citus needs its trigger to forget a dropped
	// object, and otherwise crashes when it adds the next worker.
	const begin = `BEGIN; SELECT set_config(name, 'on', true) FROM pg_settings WHERE name = 'event_triggers';
		SET LOCAL search_path = public; SET LOCAL citus.enable_ddl_propagation = on;`
	_, err := c.Exec(ctx, begin+sql+"\n;COMMIT")
	if ops.IsError[*pgconn.PgError](err) {
		return FailedError{err}
	}
	return err
}

// repeatGrants gives a role the rights on the workers' database that it has on the coordinator's. Citus copies the
// privileges of schemas to a new worker, but not those of the database.
func repeatGrants(ctx context.Context, c *pgx.Conn, role, database string) error {
	var sql string
	err := c.QueryRow(ctx, `SELECT coalesce(string_agg(
			format('GRANT %s ON DATABASE %I TO %I;', privilege_type, datname, rolname), ''), '')
		FROM pg_database, aclexplode(datacl), pg_roles r WHERE datname = $1 AND grantee = r.oid AND rolname = $2`,
		database, role).Scan(&sql)
	if err != nil || sql == "" {
		return err
	}
	return runSQL(ctx, c, sql)
}
