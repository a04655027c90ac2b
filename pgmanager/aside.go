package pgmanager

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"matriarch/fsm"
)

// ErrNoRoom means that a clone, or the log set aside before a rewind, would not fit on the disk.
var ErrNoRoom = errors.New("not enough room")

// ErrAsideFull means that as many data directories as allowed are kept aside, and each may hold the only copy of something.
var ErrAsideFull = errors.New("too many data directories are kept aside")

// Aside is a data directory that a clone replaced.
type Aside struct {
	Path string
	Note Note
}

// Note tells, inside a data directory set aside, what it is.
type Note struct {
	At      time.Time                  `json:"at"`
	For     string                     `json:"replaced_by_clone_of"` // host:port
	Prefix  bool                       `json:"prefix"`               // every byte of it came from the primary of that time
	Lineage map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`    // which epoch made the timelines in it
}

// noteFile lies in the directory that is set aside. PostgreSQL does not mind it.
const noteFile = "matriarch-set-aside.json"

// backupSlack is what a base backup takes beside the tables: the log meanwhile, and what is written until it ends.
const backupSlack = 64 << 20

// SetAside lists the data directories kept aside, the oldest first. One without a note is never a prefix.
func (m *Manager) SetAside() ([]Aside, error) {
	paths, err := m.asideDirs()
	if err != nil {
		return nil, fmt.Errorf("look for what is set aside: %w", err)
	}
	var out []Aside
	for _, path := range paths {
		a := Aside{Path: path}
		if b, err := m.os.ReadFile(filepath.Join(path, noteFile), mostConf); err == nil && json.Unmarshal(b, &a.Note) != nil {
			a.Note = Note{}
		}
		out = append(out, a)
	}
	return out, nil
}

// asideDirs lists their paths, by name, which ends in the time.
func (m *Manager) asideDirs() (out []string, err error) {
	p, err := m.home()
	if err != nil {
		return nil, err
	}
	dir, name := filepath.Split(p.dir)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrPermission) {
		entries, err = m.os.ReadDir(dir)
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
func (m *Manager) AsidePaths() []string {
	out, _ := m.asideDirs()
	logs, _ := os.ReadDir(m.asideDir())
	for _, e := range logs {
		out = append(out, filepath.Join(m.asideDir(), e.Name()))
	}
	return out
}

// AsideFull reports whether as many are kept as allowed, and none may be deleted unseen: a clone that replaces data would be refused.
func (m *Manager) AsideFull() bool {
	all, err := m.SetAside()
	kept := 0
	for _, a := range all {
		if !a.Note.Prefix {
			kept++
		}
	}
	return err == nil && m.cfg.SetAsideLimit > 0 && kept >= m.cfg.SetAsideLimit
}

// fits reports why a clone could not be made now: ErrNoRoom, ErrAsideFull or ErrMountPoint, and which directories have to be deleted first. It
// changes nothing.
func (m *Manager) fits(l layout) (spare []string, err error) {
	if err := m.possible(l); err != nil {
		return nil, err
	}
	all, err := m.SetAside()
	if err != nil {
		return nil, err
	}
	empty, err := isEmpty(m.os, m.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	if over := len(all) + 1 - m.cfg.SetAsideLimit; m.cfg.SetAsideLimit > 0 && over > 0 && !empty && !l.deletes {
		for _, a := range all {
			if a.Note.Prefix && len(spare) < over {
				spare = append(spare, a.Path)
			}
		}
		if len(spare) < over {
			return nil, fmt.Errorf("%w: %d beside %s, %d allowed, and they may hold writes that the group does not have: look at them, then delete or move them, or raise postgresql.set_aside_limit",
				ErrAsideFull, len(all), m.cfg.DataDir, m.cfg.SetAsideLimit)
		}
	}
	disks, err := m.perDisk(l.needs)
	if err != nil {
		return nil, err
	}
	for _, d := range disks {
		if d.free < d.need && l.deletes {
			return nil, fmt.Errorf("%w on the disk of %s: even without the old data a clone needs %d MB more than is free: make room", ErrNoRoom, d.dir, (d.need-d.free)>>20+1)
		}
		if d.free < d.need && len(spare) == 0 {
			return nil, fmt.Errorf("%w on the disk of %s: a clone needs %d MB there, %d MB are free, and the old data stays until it is complete: make room, or see 'matriarch reinit --one-copy'",
				ErrNoRoom, d.dir, d.need>>20, d.free>>20)
		}
	}
	return spare, nil
}

// makeRoom deletes what fits found to be of no use any more, and looks again.
func (m *Manager) makeRoom(ctx context.Context, src source, one OneCopy) (layout, error) {
	l, err := m.planClone(ctx, src, one)
	if err != nil {
		return l, err
	}
	spare, err := m.fits(l)
	if err != nil || len(spare) == 0 {
		return l, err
	}
	for _, path := range spare {
		m.log.Info("deleting a data directory set aside: the group has all of its writes", "path", path)
		if err := m.discard(l.place, path); err != nil {
			return l, fmt.Errorf("delete what was set aside: %w", err)
		}
	}
	return m.makeRoom(ctx, src, one)
}

func freeBytes(dir string) (int64, error) {
	_, free, err := onDisk(dir)
	return free, err
}

// beginClone records what the clone will make, and that the directory in place is still whole. What an interrupted clone from the same primary knew of
// it is true still.
func (m *Manager) beginClone(up Upstream, prefix bool, l layout) (Note, error) {
	now := time.Now().UTC()
	n := Note{At: now, For: up.address(), Prefix: prefix}
	err := m.change(func(rec *Local) error {
		u := rec.Unfinished
		if u != nil {
			n.Prefix = u.Kind == "clone" && u.Prefix && u.Epoch == up.Epoch
		}
		n.Lineage = rec.Lineage
		rec.Unfinished = &Unfinished{Kind: "clone", Since: now, Prefix: n.Prefix, Epoch: up.Epoch, Whole: (u == nil || u.Whole) && m.HasData()}
		if rec.Unfinished.Asked = up.Method.Asked; u != nil {
			rec.Unfinished.Places = u.Places
		}
		rec.Scrap = l.folders()
		return nil
	})
	return n, err
}

// writeNote leaves the note in the data directory that is about to be set aside.
func (m *Manager) writeNote(n Note) error {
	b, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the note: %w", err)
	}
	return m.replace(filepath.Join(m.cfg.DataDir, noteFile), append(b, '\n'), 0o600)
}

// CheckCloneSpace asks the source how much a clone of it takes, and reports why it could not be made now. It changes nothing.
func (m *Manager) CheckCloneSpace(ctx context.Context, up Upstream) error {
	src, err := m.askSource(ctx, up)
	var l layout
	if err == nil {
		l, err = m.planClone(ctx, src, up.Method.OneCopy)
	}
	if err == nil {
		_, err = m.fits(l)
	}
	if err != nil {
		return fmt.Errorf("clone from %s: %w", up.address(), err)
	}
	return nil
}
