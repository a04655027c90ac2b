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

	"matriarch/pgmanager/host"
)

// ErrNoRoom means that a copy, or the WAL that a rewind sets aside, would not fit on the disk.
var ErrNoRoom = errors.New("not enough room")

// ErrAsideFull means that the limit of set-aside data directories is reached, and that each may hold the only copy of a
// write.
var ErrAsideFull = errors.New("too many data directories are kept aside")

// Aside is a data directory that a clone replaced.
type Aside struct {
	Path string
	Note host.SetAsideNote
}

// noteFile holds the note in a set-aside directory. PostgreSQL ignores it.
const noteFile = "matriarch-set-aside.json"

// ListSetAside lists the set-aside data directories, oldest first. A directory without a note is never a prefix.
func (d *Dir) ListSetAside() ([]Aside, error) {
	paths, err := d.asideDirs()
	if err != nil {
		return nil, fmt.Errorf("look for what is set aside: %w", err)
	}
	var out []Aside
	for _, path := range paths {
		a := Aside{Path: path}
		if b, err := d.Host.ReadConfFile(filepath.Join(path, noteFile)); err == nil &&
			json.Unmarshal(b, &a.Note) != nil {
			a.Note = host.SetAsideNote{}
		}
		out = append(out, a)
	}
	return out, nil
}

// asideDirs returns the paths of the set-aside data directories, ordered by the timestamp in their names.
func (d *Dir) asideDirs() (out []string, err error) {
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
		if e.IsDir() && strings.HasPrefix(e.Name(), name+asideMark) {
			out = append(out, filepath.Join(dir, e.Name()))
		}
	}
	return out, err
}

// asideMark separates the name of a data directory from the time at which it was set aside.
const asideMark = ".set-aside-"

// AsidePaths lists the set-aside data directories and the WAL that was saved before rewinds. It skips what it cannot
// read.
func (d *Dir) AsidePaths() []string {
	out, _ := d.asideDirs()
	logs, _ := os.ReadDir(d.Host.SetAsideWALDir())
	for _, e := range logs {
		out = append(out, filepath.Join(d.Host.SetAsideWALDir(), e.Name()))
	}
	return out
}

// AsideFull reports whether a clone that replaces data would be refused with ErrAsideFull.
func (d *Dir) AsideFull() bool {
	all, err := d.ListSetAside()
	kept := 0
	for _, a := range all {
		if !a.Note.Prefix {
			kept++
		}
	}
	return err == nil && d.Host.SetAsideLimit > 0 && kept >= d.Host.SetAsideLimit
}

// CheckFits returns ErrNoRoom, ErrAsideFull or ErrMountPoint if a clone could not be built now. Otherwise it returns
// the set-aside directories that must be deleted first. It changes nothing.
func (d *Dir) CheckFits(l Layout) (spare []string, err error) {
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
	if over := len(all) + 1 - d.Host.SetAsideLimit; d.Host.SetAsideLimit > 0 && over > 0 && !empty && !l.DeletesOld {
		for _, a := range all {
			if a.Note.Prefix && len(spare) < over {
				spare = append(spare, a.Path)
			}
		}
		if len(spare) < over {
			return nil, fmt.Errorf("%w: %d beside %s, %d allowed, and they may hold writes that the group does not "+
				"have: look at them, then delete or move them, or raise postgresql.set_aside_limit",
				ErrAsideFull, len(all), d.Host.DataDir, d.Host.SetAsideLimit)
		}
	}
	disks, err := d.sumPerDisk(l.Needs)
	if err != nil {
		return nil, err
	}
	for _, usage := range disks {
		if usage.Free < usage.Need && l.DeletesOld {
			return nil, fmt.Errorf("%w on the disk of %s: even without the old data a clone needs %d MB more than is "+
				"free: make room", ErrNoRoom, usage.dir, (usage.Need-usage.Free)>>20+1)
		}
		if usage.Free < usage.Need && len(spare) == 0 {
			return nil, fmt.Errorf("%w on the disk of %s: a clone needs %d MB there, %d MB are free, "+
				"and the old data stays until it is complete: make room, or see 'matriarch reinit --one-copy'",
				ErrNoRoom, usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return spare, nil
}

// MakeRoom plans a clone, and deletes the set-aside directories that CheckFits names.
func (d *Dir) MakeRoom(ctx context.Context, src Footprint, one OneCopy) (Layout, error) {
	l, err := d.PlanClone(ctx, src, one)
	if err != nil {
		return l, err
	}
	spare, err := d.CheckFits(l)
	if err != nil || len(spare) == 0 {
		return l, err
	}
	for _, path := range spare {
		d.Host.Log.Info("deleting a data directory set aside: the group has all of its writes", "path", path)
		if err := d.Discard(l.Place, path); err != nil {
			return l, fmt.Errorf("delete what was set aside: %w", err)
		}
	}
	return d.MakeRoom(ctx, src, one)
}

// writeNote leaves the note in the data directory that is about to be set aside.
func (d *Dir) writeNote(n host.SetAsideNote) error {
	b, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return err
	}
	return d.Host.ReplaceFile(d.Host.DataPath(noteFile), append(b, '\n'))
}
