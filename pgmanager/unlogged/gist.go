package unlogged

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/internal/errutil"
)

// An unlogged GiST index orders its page splits by a counter of fake LSNs, and recovery restarts that counter. If the
// index kept its pages, scans would return rows twice and inserts would loop forever. Such an index must therefore be
// emptied, and with it everything that would otherwise be inconsistent.

// emptiedRelationsSQL defines "emptied": the tables with an unlogged GiST index, the tables that refer to them through
// foreign keys, and the partitions, TOAST tables and indexes of both.
const emptiedRelationsSQL = `WITH RECURSIVE emptied (oid) AS (
	SELECT i.indrelid FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am a ON a.oid = c.relam
	WHERE c.relpersistence = 'u' AND c.relkind = 'i' AND a.amhandler = 'gisthandler'::regproc
	UNION SELECT dependent FROM emptied JOIN (
		SELECT confrelid, conrelid FROM pg_constraint WHERE contype = 'f'
		UNION ALL SELECT inhparent, inhrelid FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE relispartition
		UNION ALL SELECT oid, reltoastrelid FROM pg_class WHERE reltoastrelid <> 0
		UNION ALL SELECT indrelid, indexrelid FROM pg_index) d (oid, dependent) USING (oid))`

// relationFilesSQL returns the path of each unlogged relation within the data directory, and whether it is emptied.
const relationFilesSQL = emptiedRelationsSQL + `
	SELECT json_object_agg(pg_relation_filepath(oid), oid IN (TABLE emptied)) FROM pg_class
	WHERE relpersistence = 'u' AND pg_relation_filepath(oid) IS NOT NULL`

// catalogTimeout limits how long a promotion waits for the catalog of one database.
const catalogTimeout = 10 * time.Second

// gistPageID ends every page of a GiST index (GIST_PAGE_ID in PostgreSQL's gist.h).
const gistPageID = 0xFF81

// preservedFile is a preserved data fork, or one segment of it.
type preservedFile struct {
	dir  databaseDir
	name string
}

// discardGiSTTables deletes the preserved files of the tables that have a GiST index, so that the promotion empties
// them, and updates the record. After a crash in between, the record's count is wrong, and all files are discarded.
// Only the databases with such an index are queried, and a repeated call finds none.
func (r *Relations) discardGiSTTables(ctx context.Context, record *shutdownRecord) error {
	files, hasGiST := map[string][]preservedFile{}, map[string]bool{} // The keys are the OIDs of databases.
	err := r.eachPreservedDatabase(func(d databaseDir) error {
		database := filepath.Base(string(d))
		forks, _, err := d.listPreserved()
		for _, name := range forks {
			files[database] = append(files[database], preservedFile{d, name})
			initFork, readErr := os.ReadFile(d.path(relationOf(name) + initForkSuffix))
			err = errors.Join(err, errutil.IgnoreNotExist(readErr)) // A reinstated relation has no init fork.
			if bytes.HasSuffix(initFork, binary.NativeEndian.AppendUint16(nil, gistPageID)) {
				hasGiST[database] = true
			}
		}
		return err
	})
	if err != nil || len(hasGiST) == 0 {
		return err
	}
	for database := range hasGiST {
		emptied, err := r.selectEmptiedFiles(ctx, database, files[database])
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			r.host.Log.Warn("all unlogged tables of a database will be emptied, because one has a GiST index",
				"database_oid", database, "error", err)
			emptied = files[database]
		} else {
			r.host.Log.Warn("unlogged tables with a GiST index will be emptied", "database_oid", database)
		}
		for _, file := range emptied {
			if err := r.host.RemoveFile(file.dir.preservedPath(file.name)); err != nil {
				return err
			}
			record.Files--
		}
	}
	return r.writeShutdownRecord(*record)
}

// selectEmptiedFiles returns those files of a database that belong to an emptied relation. It fails if the catalog does
// not list a file, as when a prepared transaction has created an index, because the file may belong to any table.
func (r *Relations) selectEmptiedFiles(ctx context.Context, oid string, all []preservedFile) ([]preservedFile, error) {
	ctx, cancel := context.WithTimeout(ctx, catalogTimeout)
	defer cancel()
	var database string
	err := r.sessions.WithConn(ctx, "find the database", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT datname::text FROM pg_database WHERE oid::text = $1", oid).Scan(&database)
	})
	if err != nil {
		return nil, err
	}
	var isEmptied map[string]bool
	err = r.sessions.InDatabase(ctx, "read the catalog of database "+database, database, func(c *pgx.Conn) error {
		if _, err := c.Exec(ctx, "SET citus.override_table_visibility = off"); err != nil { // Citus hides its shards.
			return err
		}
		return c.QueryRow(ctx, relationFilesSQL).Scan(&isEmptied)
	})
	if err != nil {
		return nil, err
	}
	var emptied []preservedFile
	for _, file := range all {
		path, _ := filepath.Rel(r.host.DataDir, file.dir.path(relationOf(file.name)))
		switch isSelected, isKnown := isEmptied[path]; {
		case !isKnown:
			return nil, errors.New("the catalog has no relation with the file " + path)
		case isSelected:
			emptied = append(emptied, file)
		}
	}
	return emptied, nil
}
