package pgmanager

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"matriarch/fsm"
)

// Swap is a finished clone on its way into the place of the data directory.
type Swap struct {
	From     string                     `json:"from"`  // the new directory
	Inode    uint64                     `json:"inode"` // of it, which it keeps
	Stamp    string                     `json:"stamp"` // names where the old one goes
	Note     Note                       `json:"note"`  // for the old one
	SystemID string                     `json:"system_id"`
	Lineage  map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`
	Restore  string                     `json:"restore,omitempty"` // that made it; empty: it is a clone
}

// replaceData puts a finished clone in the place of the data directory. From the record on there is only forward: see Resume.
func (m *Manager) replaceData(s Swap) error {
	st, err := m.os.Stat(s.From)
	if err != nil {
		return err
	}
	s.Inode = inode(st)
	err = m.change(func(l *Local) error {
		l.Unfinished, l.Scrap = &Unfinished{Kind: "clone", Since: s.Note.At, Prefix: s.Note.Prefix, Swap: &s}, nil
		return nil
	})
	if err != nil {
		return err
	}
	return m.swap(s)
}

func inode(st fs.FileInfo) uint64 { return st.Sys().(*syscall.Stat_t).Ino }

// errSwapLost means that the finished clone was taken away before it was in place.
var errSwapLost = errors.New("the finished clone is gone")

// Resume ends what a crash interrupted while a finished clone took the place of the data directory, and reports whether there was anything to end.
// It needs no other server. What a clone left that did not get so far is removed in the background.
func (m *Manager) Resume() (done bool, err error) {
	l, err := m.Local()
	if err != nil {
		return false, err
	}
	if l.Unfinished == nil || l.Unfinished.Swap == nil {
		if l.Unfinished == nil && len(l.Scrap) > 0 {
			go m.tidy()
		}
		return false, nil
	}
	if pid, ok := m.RunningPostmaster(); ok {
		return true, fmt.Errorf("put the finished clone in place: %w (pid %d): stop it first", ErrRunning, pid)
	}
	err = m.swap(*l.Unfinished.Swap)
	if errors.Is(err, errSwapLost) {
		m.log.Warn("a clone has to be made again", "error", err)
		return false, m.change(func(l *Local) error {
			l.Unfinished.Swap = nil
			return nil
		})
	}
	if err != nil {
		return true, fmt.Errorf("put the finished clone in place: %w", err)
	}
	m.log.Info("a finished clone has taken the data directory's place", "path", m.cfg.DataDir)
	return true, nil
}

// swap looks at what is there before each step, so that it can begin again at any.
func (m *Manager) swap(s Swap) error {
	p, err := m.home()
	if err != nil {
		return err
	}
	next, err1 := m.inodeOf(p, s.From)
	now, err2 := m.inodeOf(p, p.dir)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if now == s.Inode {
		return m.finish(s.SystemID, s.Lineage)
	}
	if next != s.Inode {
		return fmt.Errorf("%w from %s", errSwapLost, s.From)
	}
	if now != 0 {
		if err := m.putAside(p, s); err != nil {
			return err
		}
	}
	if err := m.around(p, func() error { return rename(s.From, p.dir) }); err != nil {
		return err
	}
	return m.finish(s.SystemID, s.Lineage)
}

// inodeOf is that of a folder beside the data directory; 0: it is not there.
func (m *Manager) inodeOf(p place, path string) (n uint64, err error) {
	err = m.around(p, func() error {
		st, err := os.Lstat(path)
		if err == nil {
			n = inode(st)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	return n, err
}

// rename moves a folder within the one that it is in, durably.
func rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return syncDir(filepath.Dir(to))
}

// putAside renames the data directory, with its parts in folders of their own. An empty one goes.
func (m *Manager) putAside(p place, s Swap) error {
	empty, err := isEmpty(m.os, p.dir)
	if err != nil {
		return err
	}
	if empty {
		return m.around(p, func() error { return os.Remove(p.dir) })
	}
	if err := m.writeNote(s.Note); err != nil { // without one it counts as the only copy of something
		m.log.Warn("could not write the note for the old data directory", "error", err)
	}
	m.setApart(p.dir, s.Stamp+"-old")
	aside := p.dir + asideMark + s.Stamp
	if err := m.around(p, func() error { return rename(p.dir, aside) }); err != nil {
		return err
	}
	m.log.Info("old data directory set aside", "path", aside)
	return nil
}

// freshSibling creates an empty folder of ours beside the data directory; what an interrupted run left there goes.
func (m *Manager) freshSibling(path string) error {
	p, err := m.home()
	if err != nil {
		return err
	}
	if err := m.removeBeside(p, path); err != nil {
		return fmt.Errorf("remove the rest of an interrupted run: %w", err)
	}
	return m.makeDirBy(func(f func() error) error { return m.around(p, f) }, path, 0o700)
}

// moveIn puts a finished folder in the place of a data directory that is empty or not there.
func (m *Manager) moveIn(tmp string) error {
	p, err := m.home()
	if err != nil {
		return err
	}
	return m.around(p, func() error {
		if err := os.Remove(p.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return rename(tmp, p.dir)
	})
}

// sweep removes what an interrupted clone left. all says that no clone is under way; otherwise it only works after one that is over.
func (m *Manager) sweep(all bool) error {
	m.sweeping.Lock()
	defer m.sweeping.Unlock()
	l, err := m.Local()
	if err != nil || len(l.Scrap) == 0 || (l.Unfinished != nil && !all) {
		return err
	}
	p, err := m.home()
	if err != nil {
		return err
	}
	for _, path := range l.Scrap {
		if filepath.Dir(path) == filepath.Dir(p.dir) {
			err = m.removeBeside(p, path)
		} else {
			err = m.os.Do(func() error { return os.RemoveAll(path) })
		}
		if err != nil {
			return err
		}
	}
	return m.change(func(l *Local) error {
		l.Scrap = nil
		return nil
	})
}

// tidy is sweep for the background: it may take long, and a server that has to start does not wait for it.
func (m *Manager) tidy() {
	if err := m.sweep(false); err != nil {
		m.log.Warn("could not remove the files of an interrupted clone: the next clone removes them", "error", err)
	}
}

// forgetClone gives up a clone that has not touched the data directory, if there is one: the directory can be used as before.
func (m *Manager) forgetClone() error {
	l, err := m.Local()
	if err != nil || l.Unfinished == nil || !l.Unfinished.Whole {
		return err
	}
	m.log.Warn("incomplete clone abandoned; the existing data directory stays in use", "path", m.cfg.DataDir)
	err = m.change(func(l *Local) error {
		l.Unfinished = nil
		return nil
	})
	if err == nil {
		go m.tidy()
	}
	return err
}
