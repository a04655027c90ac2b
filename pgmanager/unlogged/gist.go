package unlogged

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
)

// An unlogged GiST index orders its page splits by a counter of fake LSNs, and every start as a standby resets that
// counter (StartupXLOG). If the index kept its pages, scans would return rows twice and inserts would loop forever. So
// an empty file is preserved in its place. PostgreSQL fails on any use of that file, until the index is rebuilt.

// gistPageID ends every page of a GiST index (GIST_PAGE_ID in PostgreSQL's gist.h).
const gistPageID = 0xFF81

// isGiSTIndex reports whether an unlogged relation is a GiST index. Its init fork must be on disk, as it is after a
// clean shutdown.
func (r *Relations) isGiSTIndex(d databaseDir, relation string) (bool, error) {
	end, err := r.host.Account.Tail(d.path(relation+initForkSuffix), 0, 2)
	return bytes.Equal(end, binary.NativeEndian.AppendUint16(nil, gistPageID)), err
}

// splitGiSTIndexes separates the forks of a database's GiST indexes from the others. It returns only the main fork's
// first file for each index.
func (r *Relations) splitGiSTIndexes(d databaseDir, forks []string) (indexes, others []string, _ error) {
	for _, name := range forks {
		isGiST, err := r.isGiSTIndex(d, relationOf(name))
		switch {
		case err != nil:
			return nil, nil, err
		case !isGiST:
			others = append(others, name)
		case name == relationOf(name):
			indexes = append(indexes, name)
		}
	}
	return indexes, others, nil
}

// findDatabasesWithEmptyIndexes returns the OIDs of the databases that have an unlogged GiST index without pages, and
// the file numbers of those indexes. It needs no session.
func (r *Relations) findDatabasesWithEmptyIndexes() (oids, files []string, _ error) {
	empty := map[databaseDir][]string{}
	err := r.walkDatabases(func(d databaseDir) error {
		forks, err := d.listUnloggedForks()
		empty[d] = slices.DeleteFunc(forks, func(name string) bool {
			file, err := os.Stat(d.path(name))
			return err != nil || file.Size() > 0
		})
		return err
	})
	for d, forks := range empty {
		indexes, _, splitErr := r.splitGiSTIndexes(d, forks)
		err = errors.Join(err, splitErr)
		if len(indexes) > 0 {
			oids = append(oids, filepath.Base(string(d)))
			files = append(files, indexes...)
		}
	}
	return oids, files, err
}
