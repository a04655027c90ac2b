package datadir

import (
	"path/filepath"
	"sync"
	"sync/atomic"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

// Dir manages the server's data directory and the directories next to it: clones and restores that are being built, and
// old data directories that were renamed instead of deleted.
type Dir struct {
	Host  *host.Host
	State *host.StateStore

	cleanupMu sync.Mutex // held while the remains of an interrupted clone are removed

	dataDisk, walDisk, checkedDisk atomic.Uint64 // Disks stores a blockdev.Device in each.
	isWritingTestFile              atomic.Bool
}

// DataSystemID returns the system identifier of the cluster in a data directory, or "" if the directory is empty or
// missing. Any other content is an error. osUser names PostgreSQL's OS account, or is empty for the default.
func DataSystemID(osUser, dataDir string) (string, error) {
	as, err := host.AccountFor(osUser, dataDir)
	if err != nil {
		return "", err
	}
	empty, err := host.IsEmptyDir(as, dataDir)
	if err != nil || empty {
		return "", err
	}
	if err := CheckNotOnlyLostAndFound(as, dataDir); err != nil {
		return "", err
	}
	if _, err := as.Stat(filepath.Join(dataDir, "PG_VERSION")); err != nil {
		return "", message.Errorf("data directory %s is not empty and contains no database cluster:"+
			"\nHINT: move its contents away, or specify another directory with --data-dir", dataDir)
	}
	return host.SystemIDOf(as, dataDir)
}
