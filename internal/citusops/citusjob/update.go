package citusjob

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/rpc"
)

// updateExtensions runs ALTER EXTENSION for each outdated extension of Citus in every database, because Citus does not
// propagate that statement. It returns nil only if no extension is outdated afterwards.
func (m *Monitor) updateExtensions(ctx context.Context, target fsm.CitusVersion) error {
	in, databases, err := m.readServer(ctx)
	switch {
	case err != nil:
		return err
	case databases == nil || !m.env.IsPrimary(m.env.State()):
		return errors.New("cannot update the Citus extension: this node is not the primary")
	case in.Package != target || in.NeedsRestart():
		return fmt.Errorf("cannot update the Citus extension to %s: package %s is installed, and library %s is loaded",
			target, in.Package, in.Library)
	}
	for _, database := range databases { // A failure in one database must not prolong the outage in the others.
		err = errors.Join(err, m.updateDatabase(ctx, database))
	}
	in, readErr := m.readAll(ctx)
	switch e := in.Extension; {
	case err != nil:
		return err
	case e.IsOutdated() || in.IsMismatched():
		return fmt.Errorf("database %s still has version %s of extension %s", e.Database, e.Version, e.Name)
	}
	return readErr
}

// updateDatabase updates one extension at a time, and reads them again in between, because the update of citus may
// create or update citus_columnar.
func (m *Monitor) updateDatabase(ctx context.Context, database string) error {
	found, err := m.readExtensions(ctx, database)
	for i := 0; err == nil && i < len(found); i++ {
		if e := found[i]; e.IsOutdated() {
			err = m.alterExtension(ctx, e)
			if err == nil {
				found, err = m.readExtensions(ctx, database)
			}
		}
	}
	return err
}

// alterExtension updates one extension, in a new session because Citus caches its catalog. The update locks that
// catalog, so it can lose against a query or against the Raft leader, and is then repeated.
func (m *Monitor) alterExtension(ctx context.Context, e fsm.CitusExtension) (err error) {
	const attempts, lockNotAvailable, deadlock = 5, "55P03", "40P01"
	for range attempts {
		err = m.inDatabase(ctx, "update extension "+e.Name, e.Database, func(c *pgx.Conn) error {
			_, err := c.Exec(ctx, "SET lock_timeout = '5s'")
			if err == nil {
				_, err = c.Exec(ctx, "ALTER EXTENSION "+pgx.Identifier{e.Name}.Sanitize()+" UPDATE")
			}
			return err
		})
		if code := pgxutil.State(err); code != lockNotAvailable && code != deadlock {
			break
		}
	}
	if err == nil {
		m.env.Log.Info("updated an extension of Citus", "database", e.Database, "extension", e.Name,
			"from", e.Version, "to", e.Available)
	}
	return err
}

// finishUpgrade calls the procedure with which Citus upgrades what spans all nodes, in each managed database. The
// procedure does nothing if there is nothing to do. The caller has updated the extension on every primary.
func (m *Monitor) finishUpgrade(ctx context.Context, _ rpc.None) error {
	s := m.env.State()
	if m.env.Group() != 0 || !m.env.IsPrimary(s) {
		return errors.New("cannot finish the upgrade of Citus: this node is not the coordinator's primary")
	}
	const sql = `DO $$ BEGIN
		IF to_regproc('pg_catalog.citus_finish_citus_upgrade') IS NOT NULL THEN
			SET LOCAL citus.enable_ddl_propagation = on;
			SET LOCAL ROLE ` + pgformat.ManagerRole + `; -- Citus connects to the workers as the current role.
			CALL pg_catalog.citus_finish_citus_upgrade();
		END IF; END $$`
	var err error
	for _, database := range s.Cluster.Settings.Databases {
		callErr := m.inDatabase(ctx, "finish the upgrade of Citus", database, func(c *pgx.Conn) error {
			_, err := c.Exec(ctx, sql)
			return err
		})
		if pgxutil.State(callErr) != noDatabase {
			err = errors.Join(err, callErr)
		}
	}
	return err
}
