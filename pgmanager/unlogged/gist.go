package unlogged

import (
	"bytes"
	"encoding/binary"
	"maps"
	"path/filepath"
)

// An unlogged GiST index orders its page splits by a counter of fake LSNs, and recovery restarts that counter. If the
// index kept its pages, scans would return rows twice and inserts would loop forever. The files do not show which
// tables and foreign keys depend on the index, so no unlogged relation of its database is preserved.

// hasGiSTIndexSQL is true if the database has an unlogged GiST index.
const hasGiSTIndexSQL = `EXISTS (SELECT FROM pg_class i JOIN pg_am a ON a.oid = i.relam
	WHERE i.relpersistence = 'u' AND i.relkind = 'i' AND a.amhandler = 'gisthandler'::regproc)`

// gistPageID ends every page of a GiST index (GIST_PAGE_ID in PostgreSQL's gist.h).
const gistPageID = 0xFF81

// omitGiSTDatabases removes from forks the directories of each database that has an unlogged GiST index. The server
// must have been shut down cleanly, so that the init forks are on disk.
func (r *Relations) omitGiSTDatabases(forks map[databaseDir][]string) error {
	hasGiST := map[string]bool{} // The keys are the OIDs of databases.
	for d, names := range forks {
		for _, name := range names {
			end, err := r.host.Account.Tail(d.path(relationOf(name)+initForkSuffix), 0, 2)
			if err != nil {
				return err
			}
			if bytes.Equal(end, binary.NativeEndian.AppendUint16(nil, gistPageID)) {
				hasGiST[filepath.Base(string(d))] = true
			}
		}
	}
	for oid := range hasGiST {
		r.host.Log.Warn("the unlogged tables of a database will be emptied, because one has a GiST index",
			"database_oid", oid)
	}
	maps.DeleteFunc(forks, func(d databaseDir, _ []string) bool { return hasGiST[filepath.Base(string(d))] })
	return nil
}
