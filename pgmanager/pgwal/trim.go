package pgwal

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Space describes the file system of pg_wal, in bytes.
type Space struct{ Free, Size int64 }

// MeasureSpace may block if the disk hangs.
func (d *Dir) MeasureSpace() (Space, error) {
	var fs unix.Statfs_t
	err := d.Host.Account.Do(func() error { return unix.Statfs(d.Host.WALPath(), &fs) })
	space := Space{Free: int64(fs.Bavail) * fs.Frsize, Size: int64(fs.Blocks) * fs.Frsize}
	return space, errutil.Wrap(err, "could not measure the free space of pg_wal")
}

// ListArchived returns the segments that are marked as done and end at or before the given position, oldest first.
func (d *Dir) ListArchived(before fsm.LSN, segmentSize uint64) (names []string, _ error) {
	entries, err := d.Host.Account.ReadDir(d.Host.WALPath(StatusDir))
	if err != nil {
		return nil, fmt.Errorf("could not list the archived WAL files: %w", err)
	}
	starts := map[string]fsm.LSN{}
	for _, e := range entries {
		name, isDone := strings.CutSuffix(e.Name(), DoneSuffix)
		f, err := pgformat.ParseWALFileName(name, segmentSize)
		if isDone && err == nil && f.Kind == fsm.Segment && f.End <= before {
			names, starts[name] = append(names, name), f.Start
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(starts[a], starts[b]) })
	return names, nil
}

// RemoveSegments removes segments with their archive status. PostgreSQL may be removing the same ones.
func (d *Dir) RemoveSegments(names []string) error {
	err := d.Host.Account.Do(func() (err error) {
		for _, name := range names {
			err = errors.Join(err, errutil.IgnoreNotExist(os.Remove(d.Host.WALPath(name))),
				errutil.IgnoreNotExist(os.Remove(d.Host.WALPath(StatusDir, name+DoneSuffix))))
		}
		return err
	})
	return errutil.Wrap(err, "could not remove archived WAL")
}
