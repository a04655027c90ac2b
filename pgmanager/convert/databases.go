package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

const citusVersionSQL = `SELECT extversion FROM pg_extension WHERE extname = 'citus'`

const citusCountsSQL = `SELECT 'nodes: ' || count(*) FROM pg_dist_node
	UNION ALL SELECT 'tables: ' || count(*) FROM pg_dist_partition
	UNION ALL SELECT 'shards: ' || count(*) FROM pg_dist_shard
	UNION ALL SELECT 'placements: ' || count(*) FROM pg_dist_placement`

// convert moves the data of the stopped old server, including Citus' metadata, into the new directory. It does not
// sync that directory.
func (w *workspace) convert(ctx context.Context, o fsm.UpgradeOptions) error {
	names, err := w.querySingleUser(ctx, w.old, host.MaintenanceDB, "", installUserSQL+" UNION ALL ("+databasesSQL+")")
	if err != nil || len(names) == 0 {
		return cmp.Or(err, errors.New("could not list the databases"))
	}
	w.next.Superuser = names[0]
	saved, err := w.prepareOldDatabases(ctx, o, names[1:])
	if err != nil {
		return err
	}
	if err := w.runPgUpgrade(ctx); err != nil {
		return err
	}
	return w.restoreCitusMetadata(ctx, saved)
}

// prepareOldDatabases searches each database for obstacles, and calls citus_prepare_pg_upgrade where Citus is
// installed. It then removes the replication slots. It returns the sizes of the Citus metadata by database.
func (w *workspace) prepareOldDatabases(
	ctx context.Context, o fsm.UpgradeOptions, databases []string,
) (map[string][]string, error) {
	saved := map[string][]string{}
	for _, database := range databases {
		found, err := w.querySingleUser(ctx, w.old, database, "",
			"SELECT EXISTS ("+citusVersionSQL+")::text UNION ALL "+buildObstaclesSQL(o))
		switch {
		case len(found) > 1:
			err = fmt.Errorf("database %s: %s", database, found[1])
		case slices.Contains(found, "true"):
			const prepare = "SELECT citus_prepare_pg_upgrade()"
			saved[database], err = w.querySingleUser(ctx, w.old, database, prepare, citusCountsSQL)
		}
		if err != nil {
			return nil, err
		}
	}
	slots := w.old.DataPath("pg_replslot")
	return saved, errors.Join(w.old.RemoveAll(slots), w.old.MakeDir(slots, 0o700))
}

// restoreCitusMetadata calls citus_finish_pg_upgrade, and compares the sizes of the metadata with the saved ones.
func (w *workspace) restoreCitusMetadata(ctx context.Context, saved map[string][]string) error {
	for database, before := range saved {
		after, err := w.querySingleUser(ctx, w.next, database, "SELECT citus_finish_pg_upgrade()", citusCountsSQL)
		if err != nil {
			return err
		}
		if !slices.Equal(before, after) {
			return fmt.Errorf("database %s: the Citus metadata has changed from %q to %q", database, before, after)
		}
	}
	return nil
}
