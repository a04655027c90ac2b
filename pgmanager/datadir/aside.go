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

// ErrNoRoom means that a clone, or the log set aside before a rewind, would not fit on the disk.
var ErrNoRoom = errors.New("not enough room")

// ErrAsideFull means that as many data directories as allowed are kept aside, and each may hold the only copy of something.
var ErrAsideFull = errors.New("too many data directories are kept aside")

// Aside is a data directory that a clone replaced.
type Aside struct {
	Path string
	Note host.SetAsideNote
}

// noteFile lies in the directory that is set aside. PostgreSQL does not mind it.
const noteFile = "matriarch-set-aside.json"

// ListSetAside lists the data directories kept aside, the oldest first. One without a note is never a prefix.
func (d *Dir) ListSetAside() ([]Aside, error) {
	paths, err := d.asideDirs()
	if err != nil {
		return nil, fmt.Errorf("look for what is set aside: %w", err)
	}
	var out []Aside
	for _, path := range paths {
		a := Aside{Path: path}
		if b, err := d.host.Account.ReadFile(filepath.Join(path, noteFile), host.MaxConfSize); err == nil && json.Unmarshal(b, &a.Note) != nil {
			a.Note = host.SetAsideNote{}
		}
		out = append(out, a)
	}
	return out, nil
}

// asideDirs lists their paths, by name, which ends in the time.
func (d *Dir) asideDirs() (out []string, err error) {
	p, err := d.Locate()
	if err != nil {
		return nil, err
	}
	dir, name := filepath.Split(p.Path)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrPermission) {
		entries, err = d.host.Account.ReadDir(dir)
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

// asideMark stands between the name of a data directory and the time when it was set aside.
const asideMark = ".set-aside-"

// AsidePaths lists all that is kept aside: data directories, and the log saved before rewinds. What cannot be looked at is left out.
func (d *Dir) AsidePaths() []string {
	out, _ := d.asideDirs()
	logs, _ := os.ReadDir(d.host.SetAsideWALDir())
	for _, e := range logs {
		out = append(out, filepath.Join(d.host.SetAsideWALDir(), e.Name()))
	}
	return out
}

// AsideFull reports whether as many are kept as allowed, and none may be deleted unseen: a clone that replaces data would be refused.
func (d *Dir) AsideFull() bool {
	all, err := d.ListSetAside()
	kept := 0
	for _, a := range all {
		if !a.Note.Prefix {
			kept++
		}
	}
	return err == nil && d.host.SetAsideLimit > 0 && kept >= d.host.SetAsideLimit
}

// CheckFits reports why a clone could not be made now: ErrNoRoom, ErrAsideFull or ErrMountPoint, and which directories have to be deleted first. It
// changes nothing.
func (d *Dir) CheckFits(l Layout) (spare []string, err error) {
	if err := d.checkLayout(l); err != nil {
		return nil, err
	}
	all, err := d.ListSetAside()
	if err != nil {
		return nil, err
	}
	empty, err := host.IsEmptyDir(d.host.Account, d.host.DataDir)
	if err != nil {
		return nil, err
	}
	if over := len(all) + 1 - d.host.SetAsideLimit; d.host.SetAsideLimit > 0 && over > 0 && !empty && !l.DeletesOld {
		for _, a := range all {
			if a.Note.Prefix && len(spare) < over {
				spare = append(spare, a.Path)
			}
		}
		if len(spare) < over {
			return nil, fmt.Errorf("%w: %d beside %s, %d allowed, and they may hold writes that the group does not have: look at them, then delete or move them, or raise postgresql.set_aside_limit",
				ErrAsideFull, len(all), d.host.DataDir, d.host.SetAsideLimit)
		}
	}
	disks, err := d.sumPerDisk(l.Needs)
	if err != nil {
		return nil, err
	}
	for _, usage := range disks {
		if usage.Free < usage.Need && l.DeletesOld {
			return nil, fmt.Errorf("%w on the disk of %s: even without the old data a clone needs %d MB more than is free: make room", ErrNoRoom, usage.dir, (usage.Need-usage.Free)>>20+1)
		}
		if usage.Free < usage.Need && len(spare) == 0 {
			return nil, fmt.Errorf("%w on the disk of %s: a clone needs %d MB there, %d MB are free, and the old data stays until it is complete: make room, or see 'matriarch reinit --one-copy'",
				ErrNoRoom, usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return spare, nil
}

// MakeRoom deletes what fits found to be of no use any more, and looks again.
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
		d.host.Log.Info("deleting a data directory set aside: the group has all of its writes", "path", path)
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
		return fmt.Errorf("encode the note: %w", err)
	}
	return d.host.ReplaceFile(d.host.DataPath(noteFile), append(b, '\n'), 0o600)
}
