package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// Replace renames the current data directory to a backup name, and renames a finished clone or restore to take its
// place. It first records this swap durably. From then on the swap cannot be undone, and ResumeSwap completes it after
// a crash.
func (d *Dir) Replace(s host.Swap) error {
	st, err := d.Host.Account.Stat(s.From)
	if err != nil {
		return err
	}
	s.Inode = host.Inode(st)
	err = d.State.Update(func(l *host.LocalState) error {
		convertingTo := cmp.Or(l.Unfinished, &host.Unfinished{}).ConvertingTo // An upgrade retries a failed swap.
		l.Unfinished, l.IncompleteDirs = &host.Unfinished{
			Kind: "clone", Since: s.Note.At, IsPrefix: s.Note.IsPrefix, Swap: &s, ConvertingTo: convertingTo,
		}, nil
		return nil
	})
	if err != nil {
		return err
	}
	return d.swap(s)
}

// errSwapLost means that a finished clone or restore was deleted before it could replace the data directory.
var errSwapLost = errors.New("the completed clone is missing")

// ResumeSwap completes the renames that replace the data directory with a finished clone, if a crash interrupted them.
// It reports whether there was such a replacement, and contacts no other server. If no clone or rewind is pending at
// all, it removes the directories of abandoned clones in the background.
func (d *Dir) ResumeSwap() (resumed bool, err error) {
	l, err := d.State.Read()
	if err != nil {
		return false, err
	}
	if l.Unfinished == nil || l.Unfinished.Swap == nil {
		if l.Unfinished == nil && len(l.IncompleteDirs) > 0 {
			go d.cleanUpInBackground()
		}
		return false, nil
	}
	if err := d.Host.Postmaster.RequireStopped(); err != nil {
		return true, fmt.Errorf("could not replace the data directory with the completed clone: %w", err)
	}
	err = d.swap(*l.Unfinished.Swap)
	if errors.Is(err, errSwapLost) {
		d.Host.Log.Warn("the completed clone was lost before it replaced the data directory; Matriarch has to clone "+
			"again", "error", err)
		return false, d.State.Update(func(l *host.LocalState) error {
			l.Unfinished.Swap = nil
			return nil
		})
	}
	if err != nil {
		return true, fmt.Errorf("could not replace the data directory with the completed clone: %w", err)
	}
	d.Host.Log.Info("replaced the data directory with the completed clone", "path", d.Host.DataDir)
	return true, nil
}

// swap renames the old data directory to a backup name, and renames the new directory into its place. It compares
// inodes to find out which steps are already done, so it can be repeated after a crash.
func (d *Dir) swap(s host.Swap) error {
	p, err := d.Locate()
	if err != nil {
		return err
	}
	next, err1 := d.inodeOf(p, s.From)
	now, err2 := d.inodeOf(p, p.Path)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if now == s.Inode {
		return d.State.MarkFinished(s.SystemID, s.Lineage)
	}
	if next != s.Inode {
		return fmt.Errorf("%w from %s", errSwapLost, s.From)
	}
	if err := d.Host.UseVersion(d.Host.ReadMajorVersion(s.From)); err != nil {
		return err
	}
	if now != 0 {
		if err := d.moveAside(p, s); err != nil {
			return err
		}
	}
	if err := d.withParentDirRights(p, func() error { return host.RenameDurably(s.From, p.Path) }); err != nil {
		return err
	}
	return d.State.MarkFinished(s.SystemID, s.Lineage)
}

// inodeOf returns the inode of a directory beside the data directory, or 0 if the directory is missing.
func (d *Dir) inodeOf(p RealLocation, path string) (n uint64, err error) {
	err = d.withParentDirRights(p, func() error {
		st, err := os.Lstat(path)
		if err == nil {
			n = host.Inode(st)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	return n, err
}

// moveAside renames the data directory to <name>.set-aside-<timestamp>, after moving its external WAL and tablespace
// files into subdirectories of their own. An empty data directory is removed instead.
func (d *Dir) moveAside(p RealLocation, s host.Swap) error {
	empty, err := host.IsEmptyDir(d.Host.Account, p.Path)
	if err != nil {
		return err
	}
	if empty {
		return d.withParentDirRights(p, func() error { return os.Remove(p.Path) })
	}
	if err := d.writeNote(s.Note); err != nil { // Without a note the directory is never deleted.
		d.Host.Log.Warn("could not record why the old data directory was set aside", "error", err)
	}
	d.isolateExternalDirs(p.Path, s.Stamp+"-old")
	aside := p.Path + setAsideInfix + s.Stamp
	if err := d.withParentDirRights(p, func() error { return host.RenameDurably(p.Path, aside) }); err != nil {
		return err
	}
	d.Host.Log.Info("old data directory set aside (renamed, not deleted)", "path", aside)
	return nil
}

// CreateSibling creates an empty directory next to the data directory. It first removes any directory that an
// interrupted run has left at path.
func (d *Dir) CreateSibling(path string) error {
	p, err := d.Locate()
	if err != nil {
		return err
	}
	if err := d.RemoveSibling(p, path); err != nil {
		return fmt.Errorf("could not remove the files of an interrupted clone or restore: %w", err)
	}
	return d.Host.MakeDirWith(func(f func() error) error { return d.withParentDirRights(p, f) }, path, 0o700)
}

// MoveIntoPlace renames finishedDir to become the data directory, which must be empty or missing.
func (d *Dir) MoveIntoPlace(finishedDir string) error {
	p, err := d.Locate()
	if err != nil {
		return err
	}
	return d.withParentDirRights(p, func() error {
		if err := os.Remove(p.Path); errutil.IgnoreNotExist(err) != nil {
			return err
		}
		return host.RenameDurably(finishedDir, p.Path)
	})
}

// RemoveIncompleteDirs removes the directories that an incomplete clone or restore has left. Unless force is set, it
// does nothing while the local state records an unfinished clone or rewind.
func (d *Dir) RemoveIncompleteDirs(force bool) error {
	d.cleanupMu.Lock()
	defer d.cleanupMu.Unlock()
	l, err := d.State.Read()
	if err != nil || len(l.IncompleteDirs) == 0 || (l.Unfinished != nil && !force) {
		return err
	}
	p, err := d.Locate()
	if err != nil {
		return err
	}
	for _, path := range l.IncompleteDirs {
		if filepath.Dir(path) == filepath.Dir(p.Path) {
			err = d.RemoveSibling(p, path)
		} else {
			err = d.Host.RemoveAll(path)
		}
		if err != nil {
			return err
		}
	}
	return d.State.Update(func(l *host.LocalState) error {
		l.IncompleteDirs = nil
		return nil
	})
}

// cleanUpInBackground removes the directories of an abandoned clone, and logs any error. Callers run it in a goroutine,
// because the removal may take long and must not delay the start of the server.
func (d *Dir) cleanUpInBackground() {
	if err := d.RemoveIncompleteDirs(false); err != nil {
		d.Host.Log.Warn("could not remove the files of an interrupted clone; the next clone will remove them",
			"error", err)
	}
}

// AbandonClone abandons an unfinished clone if the clone has not modified the data directory. The existing data can
// then be used as before.
func (d *Dir) AbandonClone() error {
	l, err := d.State.Read()
	if err != nil || l.Unfinished == nil || !l.Unfinished.OldDataIntact {
		return err
	}
	d.Host.Log.Warn("incomplete clone abandoned; the existing data directory stays in use", "path", d.Host.DataDir)
	err = d.State.Update(func(l *host.LocalState) error {
		l.Unfinished = nil
		return nil
	})
	if err == nil {
		go d.cleanUpInBackground()
	}
	return err
}

// BeginClone durably records that a clone has begun, which directories it creates, and whether the old data directory
// is still intact. The clone will rename the old directory. BeginClone returns the note that will be stored there,
// which says when and why the directory was replaced.
//
// The caller sets isPrefix if the old directory's WAL is a prefix of the primary's WAL, so that the directory is safe
// to delete later. If an earlier clone or rewind was interrupted, the argument is ignored. The value is then taken from
// the interrupted clone if that ran in the same epoch, and is false otherwise. A half-rewound directory is safe to
// delete if the primary descends from the rewind's source. Otherwise it may have the only WAL from before the fork.
func (d *Dir) BeginClone(up host.Upstream, requestedSource string, isPrefix bool, l Layout) (host.SetAsideNote, error) {
	now := time.Now().UTC()
	n := host.SetAsideNote{At: now, ReplacedBy: up.Address(), IsPrefix: isPrefix}
	err := d.State.Update(func(rec *host.LocalState) error {
		u := rec.Unfinished
		if u != nil && u.ConvertingTo == "" {
			n.IsPrefix = u.Kind == "clone" && u.IsPrefix && u.Epoch == up.Epoch
		}
		if rec.IsHalfRewound() {
			ancestors := slices.Collect(maps.Values(up.Lineage))
			n.IsHalfRewound = u.HalfRewoundFrom == up.Epoch || slices.Contains(ancestors, u.HalfRewoundFrom)
		}
		n.IsPrefix = n.IsPrefix || n.IsHalfRewound
		n.Lineage = rec.Lineage
		rec.Unfinished = &host.Unfinished{
			Kind: "clone", Since: now, IsPrefix: n.IsPrefix, Epoch: up.Epoch, RequestedSource: requestedSource,
			OldDataIntact: (u == nil || u.OldDataIntact) && d.Host.HasData(),
		}
		if u != nil {
			rec.Unfinished.ExternalLocations = u.ExternalLocations
			rec.Unfinished.ConvertingTo = u.ConvertingTo
			rec.Unfinished.HalfRewoundFrom = u.HalfRewoundFrom
		}
		rec.IncompleteDirs = l.Dirs()
		return nil
	})
	return n, err
}

// FinishDelete deletes the data directory if the local state records that a clone has begun to delete it to make room.
// It can be repeated after a crash.
func (d *Dir) FinishDelete() error {
	rec, err := d.State.Read()
	if err != nil || rec.Unfinished == nil || rec.Unfinished.DeletionStamp == "" {
		return err
	}
	p, err := d.Locate()
	if err != nil {
		return err
	}
	s := host.Swap{
		Stamp: rec.Unfinished.DeletionStamp, Note: host.SetAsideNote{At: rec.Unfinished.Since, IsPrefix: true},
	}
	d.Host.Log.Warn("deleting the data directory to free disk space for a new clone", "path", p.Path)
	there, err := d.inodeOf(p, p.Path)
	if there != 0 {
		err = d.moveAside(p, s)
	}
	if err == nil {
		err = d.Discard(p, p.Path+setAsideInfix+s.Stamp)
	}
	if err != nil {
		return fmt.Errorf("could not delete the old data directory: %w", err)
	}
	return d.State.Update(func(rec *host.LocalState) error {
		rec.Unfinished.DeletionStamp = ""
		return nil
	})
}
