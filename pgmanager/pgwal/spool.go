package pgwal

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"matriarch/internal/util/durable"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// spoolDirName is the spool's directory in pg_wal. A clone or a rewind therefore discards the spool.
const spoolDirName = "matriarch_spool"

// spoolReserve is the number of segments for which the spool leaves room on its disk.
const spoolReserve = 16

// Spool stores archived WAL files that a standby must not replay yet. A standby without a restore_command and without a
// primary replays whatever appears in pg_wal, so a hard link releases a file to it.
type Spool struct{ *Dir }

func (s Spool) path(name string) string { return s.Host.WALPath(spoolDirName, name) }

// Has reports whether the spool has the complete file.
func (s Spool) Has(name string) bool { return s.Host.Exists(s.path(name)) }

// Add durably stores the file that fetch writes to the path which it is given. It refuses to fill the disk.
func (s Spool) Add(name string, segmentSize uint64, fetch func(path string) error) error {
	temporary := s.path(name + ".tmp")
	err := s.Host.Account.Do(func() error {
		if free, err := datadir.FreeBytes(s.Host.WALPath()); err != nil || uint64(free) < spoolReserve*segmentSize {
			return cmp.Or(err, fmt.Errorf("%w in %s", datadir.ErrNoRoom, s.Host.WALPath()))
		}
		if err := os.Mkdir(s.path(""), 0o700); !errors.Is(err, fs.ErrExist) {
			return cmp.Or(err, durable.SyncDir(s.Host.WALPath()))
		}
		return nil
	})
	if err == nil {
		err = fetch(temporary)
	}
	if err != nil {
		return err
	}
	file, err := s.Host.Account.Open(temporary)
	if err != nil {
		return err
	}
	if err := errors.Join(file.Sync(), file.Close()); err != nil {
		return err
	}
	return s.Host.Account.Do(func() error { return host.RenameDurably(temporary, s.path(name)) })
}

// Peek returns the content of a file that fetch writes, and does not keep the file. Calls must not overlap.
func (s Spool) Peek(fetch func(path string) error) ([]byte, error) {
	path := s.Host.WALPath(spoolDirName + ".tmp")
	defer func() { _ = s.Host.Account.Do(func() error { return os.Remove(path) }) }()
	if err := fetch(path); err != nil {
		return nil, err
	}
	return s.Host.Account.ReadFile(path, 1<<30) // No WAL segment is larger.
}

// Release lets PostgreSQL replay a file, and replaces a partial or recycled file of that name. The call is idempotent.
func (s Spool) Release(name string) error {
	s.accesses.Add(1)
	stored, target, link := s.path(name), s.Host.WALPath(name), s.path(name+".link")
	return s.Host.Account.Do(func() error {
		from, err := os.Stat(stored)
		if to, _ := os.Stat(target); err != nil || to != nil && os.SameFile(from, to) {
			return err
		}
		if err := os.Link(stored, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		return host.RenameDurably(link, target)
	})
}

// Prune removes all files from the spool for which isNeeded returns false.
func (s Spool) Prune(isNeeded func(name string) bool) error {
	entries, err := s.Host.Account.ReadDir(s.path(""))
	errs := []error{errutil.IgnoreNotExist(err)}
	for _, e := range entries {
		if !isNeeded(e.Name()) {
			errs = append(errs, s.Host.RemoveFile(s.path(e.Name())))
		}
	}
	return errors.Join(errs...)
}
