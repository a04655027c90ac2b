package pgmanager

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// unpacked is a backup beside the data directory that replays archived WAL. Each of its tablespaces has a folder of its own, also one that was created
// or dropped after the backup.
type unpacked struct {
	m        *Manager
	layout   layout
	separate bool          // see Past.Separate
	segments atomic.Int64  // that it has got
	fetched  atomic.Uint64 // where the last of them begins
	scanning atomic.Bool   // the segments are fetched for planRecovery, not for PostgreSQL

	mu      sync.Mutex
	folders map[string]string // by OID
	size    uint64            // of a WAL segment; 0: the tablespaces are the caller's matter, see Past.Spaces
	filter  pgconf.TablespaceFilter
	created []pgconf.NewTablespace
	failed  error // why a segment was kept from it
}

func (m *Manager) newUnpacked(l layout) *unpacked {
	return &unpacked{m: m, layout: l, folders: map[string]string{}}
}

// unpack writes the backup, and checks that nothing in it leads to the files of another copy.
func (u *unpacked) unpack(ctx context.Context, p Past) error {
	m, l := u.m, u.layout
	u.separate = p.Separate
	for oid, location := range p.Spaces {
		if err := u.makeFolder(oid, location); err != nil {
			return err
		}
	}
	if err := p.Unpack(ctx, l.dir, l.wal, u.folders); err != nil || p.Spaces == nil {
		return err
	}
	parts, err := m.parts(l.dir)
	if err != nil {
		return err
	}
	for _, x := range parts {
		if x.dir != l.wal && x.dir != u.folders[filepath.Base(x.link)] {
			return fmt.Errorf("the backup tool has linked %s to %s, which another server may use: fix how it lists and restores tablespaces", x.link, x.dir)
		}
	}
	for oid, dir := range u.folders {
		if !m.leadTo(parts, dir) {
			return fmt.Errorf("the backup tool has not linked pg_tblspc/%s to %s: fix how it restores tablespaces", oid, dir)
		}
	}
	c, err := m.controlOf(ctx, l.dir)
	if err != nil {
		return err
	}
	u.size = c.SegmentSize
	// With tablespace_map PostgreSQL would link the original locations again.
	return errors.Join(m.remove(filepath.Join(l.dir, "tablespace_map")), u.eachSegment(u.screen))
}

// makeFolder makes the folder of a tablespace that the group has, or had, at location.
func (u *unpacked) makeFolder(oid, location string) error {
	m, dir := u.m, u.layout.folderOf(oid, location)
	if place := chosen(location); u.separate && u.layout.mapped[place] == "" && u.inUse(place) {
		return fmt.Errorf("place tablespace %s: %s has the files of another server: name a directory for the copy with --tablespace-map %[2]s=DIRECTORY", oid, place)
	}
	err := m.change(func(rec *Local) error {
		if !slices.Contains(rec.Scrap, dir) {
			rec.Scrap = append(rec.Scrap, dir)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := m.os.Do(func() error { return os.MkdirAll(dir, 0o700) }); err != nil {
		return fmt.Errorf("make a directory for tablespace %s: %w: make %s and let it belong to %s, or name another place in postgresql.tablespace_map", oid, err, filepath.Dir(dir), m.os.Name)
	}
	u.folders[oid] = dir
	return nil
}

// inUse reports whether another data directory has a tablespace at a location.
func (u *unpacked) inUse(location string) bool {
	entries, _ := u.m.os.ReadDir(location) // what is missing has none
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return strings.HasPrefix(e.Name(), "PG_") || isOwn(e.Name()) && !strings.HasSuffix(e.Name(), u.layout.stamp)
	})
}

// replay calls run, which starts PostgreSQL in the copy, stops it, and says where its recovery ended.
func (u *unpacked) replay(run func() (end fsm.LSN, err error)) error {
	u.m.replaying.Store(u)
	end, err := run()
	u.m.replaying.Store(nil)
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.failed != nil:
		return u.failed
	case err != nil || u.size == 0:
		return err
	}
	return errors.Join(u.eachSegment(u.reveal), u.dropUnused(end))
}

// ScreenWAL has to see each segment, fetched to path, before a copy beside the data directory replays it. It creates the tablespaces of that segment in
// PostgreSQL's place. After an error the copy must not go on.
func (m *Manager) ScreenWAL(start fsm.LSN, path string) error {
	u := m.replaying.Load()
	if u == nil {
		return errors.New("no restore is under way on this node")
	}
	u.segments.Add(1)
	if u.scanning.Load() {
		u.fetched.CompareAndSwap(0, uint64(start)) // The replay will begin with the first segment.
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.failed == nil {
		u.failed = u.screen(start, path)
	}
	u.fetched.Store(uint64(start))
	return u.failed
}

func (u *unpacked) screen(start fsm.LSN, path string) error {
	b, err := u.m.os.ReadFile(path, mostSegment)
	if err != nil {
		return err
	}
	found, changed, err := u.filter.Hide(start, b)
	if err != nil {
		return err
	}
	for _, t := range found {
		// PostgreSQL reads some segments twice, and a backup may have a tablespace that was created while it ran.
		if slices.Contains(u.created, t) || u.m.exists(u.link(t)) {
			continue
		}
		if err := u.create(t); err != nil {
			return err
		}
		u.created = append(u.created, t)
	}
	if !changed {
		return nil
	}
	return u.m.replace(path, b, 0o600)
}

func (u *unpacked) link(t pgconf.NewTablespace) string {
	return filepath.Join(u.layout.dir, "pg_tblspc", strconv.FormatUint(uint64(t.OID), 10))
}

// catalogVersionAt is the same in the pg_control of every version.
const catalogVersionAt = 12

// create does what replaying the record would do, in a folder of the copy's own.
func (u *unpacked) create(t pgconf.NewTablespace) error {
	m, link := u.m, u.link(t)
	control, err := m.os.ReadFile(filepath.Join(u.layout.dir, "global", "pg_control"), mostSmall)
	if err != nil || len(control) < catalogVersionAt+4 {
		return errors.Join(errors.New("read the catalog version in pg_control"), err)
	}
	version := fmt.Sprintf("PG_%d_%d", m.majorOf(u.layout.dir), binary.NativeEndian.Uint32(control[catalogVersionAt:]))
	if oid := filepath.Base(link); t.Location != "" {
		if err := u.makeFolder(oid, t.Location); err != nil {
			return err
		}
		if err := m.os.Do(func() error { return os.Symlink(u.folders[oid], link) }); err != nil {
			return err
		}
	}
	return m.os.Do(func() error {
		return errors.Join(os.MkdirAll(filepath.Join(link, version), 0o700), syncDir(link+"/"), syncDir(link+"/.."), syncDir(filepath.Dir(link)))
	})
}

// reveal gives a segment its records back: standbys and the archive get it later.
func (u *unpacked) reveal(start fsm.LSN, path string) error {
	if !u.filter.Touches(start, start+fsm.LSN(u.size)) {
		return nil
	}
	b, err := u.m.os.ReadFile(path, mostSegment)
	if err != nil {
		return err
	}
	u.filter.Reveal(start, b)
	return u.m.replace(path, b, 0o600)
}

func (u *unpacked) eachSegment(f func(start fsm.LSN, path string) error) error {
	dir := filepath.Join(u.layout.dir, walDir)
	entries, err := u.m.os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if _, start, ok := pgconf.ParseSegmentName(strings.TrimSuffix(e.Name(), ".partial"), u.size); ok && u.m.segmentUsed(path, start) {
			if err := f(start, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// dropUnused removes the tablespaces whose records recovery did not reach, and the folders of those that it dropped.
func (u *unpacked) dropUnused(end fsm.LSN) error {
	return u.m.os.Do(func() (err error) {
		for _, t := range u.created {
			if t.At >= end {
				err = errors.Join(err, os.RemoveAll(u.link(t)))
			}
		}
		for oid, dir := range u.folders {
			if _, gone := os.Lstat(filepath.Join(u.layout.dir, "pg_tblspc", oid)); errors.Is(gone, fs.ErrNotExist) {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}
		return err
	})
}
