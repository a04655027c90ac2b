package pgmanager

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgconf"
)

// halfDroppedSQL finds the databases and tablespaces that a DROP has made unusable without having committed.
const halfDroppedSQL = `
	SELECT 'database', datname::text, xmax::text::int8 FROM pg_database WHERE datconnlimit = -2
	UNION ALL
	SELECT 'tablespace', spcname::text, xmax::text::int8 FROM pg_tablespace
	WHERE oid >= 16384 AND NOT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false))`

// checkDroppedObjects returns an error if the target of the running copy lies within a DROP DATABASE or a DROP
// TABLESPACE. These commands cannot be rolled back, so the copy would have the object without its files. An object
// whose DROP had failed earlier, or is running at the end of the archive, was unusable in the original server as well:
// it causes a warning only.
func (m *Manager) checkDroppedObjects(ctx context.Context, p Past, scan pgconf.WALScan) error {
	return m.inCopy(ctx, MaintenanceDB, func(ctx context.Context, c *pgx.Conn) error {
		var kind, name string
		var xmax int64
		rows, _ := c.Query(ctx, halfDroppedSQL) // ForEachRow returns the error.
		_, err := pgx.ForEachRow(rows, []any{&kind, &name, &xmax}, func() error {
			before, inProgress := scan.CatalogChangeInProgress(uint32(xmax))
			if inProgress && (p.Point != "" || !p.To.IsZero()) {
				return fmt.Errorf("%s %q was being dropped at the target, and is unusable in the restored copy: "+
					"restore to %s or earlier to keep it, or to a later time to drop it",
					kind, name, before.Format(time.RFC3339))
			}
			m.log.Warn("the restored copy has an object whose DROP did not complete: drop it again",
				"kind", kind, "name", name)
			return nil
		})
		return err
	})
}
