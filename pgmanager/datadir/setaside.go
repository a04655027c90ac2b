package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

// ErrNoRoom means that there is not enough disk space for a clone, a restore, or the WAL that is saved before a rewind.
var ErrNoRoom = errors.New("not enough free space")

// ErrSetAsideLimit means that a clone cannot keep another old data directory, because postgresql.set_aside_limit is
// reached. The directories that are already kept cannot be deleted, because they may hold the only copy of a commit.
var ErrSetAsideLimit = errors.New("too many old data directories are retained")

// SetAsideDir is an old data directory that was renamed, not deleted, when a clone or a restore replaced it.
type SetAsideDir struct {
	Path string
	Note host.SetAsideNote
}

// noteFile is the name of the JSON file that describes a set-aside data directory. PostgreSQL ignores the file.
const noteFile = "matriarch-set-aside.json"

// ListSetAside lists the old data directories that were renamed when a clone or a restore replaced them, oldest first.
// Each directory has a JSON file that describes it. If that file is unreadable, the directory is assumed to hold
// commits that exist nowhere else.
func (d *Dir) ListSetAside() ([]SetAsideDir, error) {
	paths, err := d.findSetAsideDirs()
	if err != nil {
		return nil, fmt.Errorf("could not list the old data directories that were set aside: %w", err)
	}
	var out []SetAsideDir
	for _, path := range paths {
		a := SetAsideDir{Path: path}
		if b, err := d.Host.ReadConfFile(filepath.Join(path, noteFile)); err == nil &&
			json.Unmarshal(b, &a.Note) != nil {
			a.Note = host.SetAsideNote{}
		}
		out = append(out, a)
	}
	return out, nil
}

// findSetAsideDirs returns the paths of the old data directories that were renamed when a clone or a restore replaced
// them, ordered by the timestamp in their names.
func (d *Dir) findSetAsideDirs() (out []string, err error) {
	p, err := d.Locate()
	if err != nil {
		return nil, err
	}
	dir, name := filepath.Split(p.Path)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrPermission) {
		entries, err = d.Host.Account.ReadDir(dir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.IsDir() && strings.HasPrefix(e.Name(), name+setAsideInfix) {
			out = append(out, filepath.Join(dir, e.Name()))
		}
	}
	return out, err
}

// setAsideInfix separates the name of a data directory from the time at which it was set aside.
const setAsideInfix = ".set-aside-"

// PartialWALDir is the name that a directory of saved WAL has until it is complete. It sorts before the final names.
const PartialWALDir = ".partial"

// ListSetAsidePaths returns the paths of the old data directories that clones and restores have replaced, and of the
// WAL that was saved before rewinds. It skips directories that it cannot read.
func (d *Dir) ListSetAsidePaths() []string {
	out, _ := d.findSetAsideDirs()
	logs, _ := os.ReadDir(d.Host.SetAsideWALDir())
	for _, e := range logs {
		if e.Name() != PartialWALDir {
			out = append(out, filepath.Join(d.Host.SetAsideWALDir(), e.Name()))
		}
	}
	return out
}

// IsSetAsideLimitReached reports whether too many old data directories are being retained for another clone to replace
// the existing data. It counts the directories that may hold commits that exist nowhere else, and compares that number
// with postgresql.set_aside_limit.
func (d *Dir) IsSetAsideLimitReached() bool {
	all, err := d.ListSetAside()
	kept := 0
	for _, a := range all {
		if !a.Note.IsPrefix {
			kept++
		}
	}
	return err == nil && d.Host.SetAsideLimit > 0 && kept >= d.Host.SetAsideLimit
}

// CheckFits checks whether a clone with the given layout can be built now, and changes nothing. It returns ErrNoRoom,
// ErrSetAsideLimit or ErrMountPoint if not. A clone retains the data directory that it replaces, and
// postgresql.set_aside_limit limits the number of such old directories. On success, the result lists the old
// directories that the caller must delete first to stay within that limit. A half-rewound directory may exceed the
// limit, and is kept only until the next clone.
func (d *Dir) CheckFits(l Layout) (deletable []string, err error) {
	if err := d.checkLayout(l); err != nil {
		return nil, err
	}
	all, err := d.ListSetAside()
	if err != nil {
		return nil, err
	}
	empty, err := host.IsEmptyDir(d.Host.Account, d.Host.DataDir)
	if err != nil {
		return nil, err
	}
	local, err := d.State.Read()
	if err != nil {
		return nil, err
	}
	for _, a := range all {
		if a.Note.IsHalfRewound {
			deletable = append(deletable, a.Path)
		}
	}
	if over := len(all) + 1 - d.Host.SetAsideLimit; d.Host.SetAsideLimit > 0 && over > 0 && !empty && !l.DeletesOld {
		for _, a := range all {
			if a.Note.IsPrefix && !a.Note.IsHalfRewound && len(deletable) < over {
				deletable = append(deletable, a.Path)
			}
		}
		if len(deletable) < over && !local.IsHalfRewound() {
			return nil, message.Errorf("%w: %d next to %s (limit: %d);"+
				"\nDETAIL: they may contain writes that the primary does not have;"+
				"\nHINT: check them, then delete or move them, or raise postgresql.set_aside_limit",
				ErrSetAsideLimit, len(all), d.Host.DataDir, d.Host.SetAsideLimit)
		}
	}
	disks, err := d.sumPerDisk(l.Needs)
	if err != nil {
		return nil, err
	}
	for _, usage := range disks {
		if usage.Free < usage.Need && l.DeletesOld {
			return nil, fmt.Errorf("%w on the disk of %s: even after deleting the old data, "+
				"a clone needs %d MB more than is free", ErrNoRoom, usage.dir, (usage.Need-usage.Free)>>20+1)
		}
		if usage.Free < usage.Need && len(deletable) == 0 {
			return nil, message.Errorf("%w on the disk of %s:"+
				"\nDETAIL: a clone needs %d MB, but only %d MB are free, and the old data is retained until the "+
				"clone completes;"+
				"\nHINT: free some space, or see the option --one-copy of 'matriarch reinit' and 'matriarch upgrade "+
				"postgres'", ErrNoRoom, usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return deletable, nil
}

// MakeRoom chooses the directories for a clone, after checking that the clone fits on the disks. If the number of
// retained old data directories has reached postgresql.set_aside_limit, it first deletes the oldest directories whose
// commits the primary also has.
func (d *Dir) MakeRoom(ctx context.Context, src Footprint, policy DeletePolicy) (Layout, error) {
	l, err := d.PlanClone(ctx, src, policy)
	if err != nil {
		return l, err
	}
	deletable, err := d.CheckFits(l)
	if err != nil || len(deletable) == 0 {
		return l, err
	}
	for _, path := range deletable {
		d.Host.Log.Info("deleting an old data directory that was set aside: "+
			"it is not the only copy of any commit", "path", path)
		if err := d.Discard(l.Location, path); err != nil {
			return l, fmt.Errorf("could not delete an old data directory that was set aside: %w", err)
		}
	}
	return d.MakeRoom(ctx, src, policy)
}

// writeNote writes a descriptive JSON file into the data directory, before a clone or a restore renames and replaces
// that directory.
func (d *Dir) writeNote(n host.SetAsideNote) error {
	b, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return err
	}
	return d.Host.ReplaceFile(d.Host.DataPath(noteFile), append(b, '\n'))
}
