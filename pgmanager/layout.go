package pgmanager

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// layout says where a clone is made: as the data directory that it will replace lies, each part on the disk that the operator chose for it.
type layout struct {
	place  place
	dir    string // the new data directory, beside the old one
	stamp  string // names all that belongs to it
	wal    string // folder for its log; empty: inside
	spaces []move // tablespaces
	needs  []need

	places  map[string]string // where the old directory has pg_wal, and its tablespaces by OID
	mapped  map[string]string // see Config.TablespaceMap
	deletes bool              // the old directory goes first
}

// cloneDir lies beside the data directory.
const cloneDir = ".clone"

// move is a tablespace of the source's, and its folder here.
type move struct{ from, to string }

// need is how many bytes one part takes on the disk of a folder.
type need struct {
	dir  string
	size int64
}

// plan lays out a clone of src. A tablespace that this node does not have yet lies where the source has it.
func (m *Manager) plan(src source) (layout, error) {
	p, err := m.home()
	if err != nil {
		return layout{}, err
	}
	old, err := m.parts(p.dir)
	if err != nil {
		return layout{}, err
	}
	rec, err := m.Local()
	if err != nil {
		return layout{}, err
	}
	at := map[string]string{}
	if rec.Unfinished != nil {
		maps.Copy(at, rec.Unfinished.Places)
	}
	for _, o := range old {
		at[filepath.Base(o.link)] = chosen(o.dir)
	}
	l := layout{place: p, dir: p.dir + cloneDir, stamp: stamp(time.Now()), places: at, mapped: m.cfg.TablespaceMap}
	l.needs = []need{{filepath.Dir(p.dir), src.size}}
	log := filepath.Dir(p.dir)
	if dir := cmp.Or(m.cfg.WALDir, at[walDir]); dir != "" {
		l.wal, log = folderFor(dir, "wal", l.stamp), dir
	}
	l.needs = append(l.needs, need{log, backupSlack})
	for _, s := range src.spaces {
		dir := l.folderOf(s.oid, s.path)
		l.spaces = append(l.spaces, move{s.path, dir})
		l.needs = append(l.needs, need{filepath.Dir(dir), s.size})
	}
	return l, nil
}

// folderOf names the new folder of a tablespace that the source has at location.
func (l layout) folderOf(oid, location string) string {
	dir := cmp.Or(l.places[oid], chosen(location))
	return folderFor(cmp.Or(l.mapped[dir], dir), oid, l.stamp)
}

// folders are all that the clone makes.
func (l layout) folders() []string {
	out := []string{l.dir}
	if l.wal != "" {
		out = append(out, l.wal)
	}
	for _, s := range l.spaces {
		out = append(out, s.to)
	}
	return out
}

// args tells pg_basebackup.
func (l layout) args() (out []string) {
	if l.wal != "" {
		out = append(out, "--waldir="+l.wal)
	}
	quote := func(path string) string { return strings.ReplaceAll(path, "=", `\=`) }
	for _, s := range l.spaces {
		out = append(out, "--tablespace-mapping="+quote(s.from)+"="+quote(s.to))
	}
	return out
}

// possible reports why a clone could not be made so. It changes nothing.
func (m *Manager) possible(l layout) error {
	if err := m.checkPlace(l.place); err != nil {
		return err
	}
	for _, dir := range l.folders()[1:] {
		if err := m.os.Do(func() error { return probe(filepath.Dir(dir)) }); err != nil {
			return fmt.Errorf("make a directory for the clone in %s: %w: mount or make it, and let it belong to %s", filepath.Dir(dir), err, m.os.Name)
		}
	}
	return nil
}

// disk is what a clone takes of one file system.
type disk struct {
	dir        string // one folder on it
	free, need int64  // bytes
}

// perDisk adds up what lies on the same one.
func (m *Manager) perDisk(needs []need) ([]disk, error) {
	var out []disk
	index := map[uint64]int{}
	for _, n := range needs {
		var dev uint64
		var free int64
		err := m.os.Do(func() (err error) {
			dev, free, err = onDisk(n.dir)
			return err
		})
		if err != nil {
			return nil, err
		}
		i, ok := index[dev]
		if !ok {
			i = len(out)
			index[dev], out = i, append(out, disk{dir: n.dir, free: free})
		}
		out[i].need += n.size
	}
	return out, nil
}

// onDisk tells which file system a folder, or the first above it that is there, is on, and how many bytes are free.
func onDisk(dir string) (dev uint64, free int64, err error) {
	for {
		var st unix.Stat_t
		var fsys unix.Statfs_t
		err := unix.Stat(dir, &st)
		if errors.Is(err, fs.ErrNotExist) && dir != "/" {
			dir = filepath.Dir(dir)
			continue
		}
		if err == nil {
			err = unix.Statfs(dir, &fsys)
		}
		if err != nil {
			return 0, 0, fmt.Errorf("look at the room in %s: %w", dir, err)
		}
		return st.Dev, int64(fsys.Bavail) * fsys.Bsize, nil
	}
}
