package pgmanager

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"matriarch/internal/account"
)

// ErrMountPoint means that the data directory, or its pg_wal, is a mount point: nothing can take its place.
var ErrMountPoint = errors.New("a mount point is where a clone has to put a directory")

// place is where the data directory lies. What replaces it, and what is kept of it, lies beside it, on the same disk.
type place struct {
	dir  string // no link, unlike Config.DataDir
	sure bool   // root alone decided on that: else no step around it has more rights than PostgreSQL's account
}

// home follows the links in the place of the data directory.
func (m *Manager) home() (place, error) { return placeOf(m.os, m.cfg.DataDir) }

func placeOf(as account.Account, dataDir string) (place, error) {
	dir, sure, err := account.Behind(dataDir)
	if err == nil && !sure {
		err = as.Do(func() error {
			dir, err = behind(dataDir)
			return err
		})
	}
	if err != nil {
		return place{}, fmt.Errorf("find the data directory: %w", err)
	}
	return place{dir, sure}, nil
}

// behind resolves a path whose end may be missing.
func behind(path string) (string, error) {
	real, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, fs.ErrNotExist) || path == "/" {
		return real, err
	}
	if to, err := os.Readlink(path); err == nil {
		if !filepath.IsAbs(to) {
			to = filepath.Join(filepath.Dir(path), to)
		}
		return filepath.Clean(to), nil
	}
	dir, err := behind(filepath.Dir(path))
	return filepath.Join(dir, filepath.Base(path)), err
}

// around runs f, which makes, renames or removes folders beside the data directory.
func (m *Manager) around(p place, f func() error) error {
	if !p.sure {
		return m.os.Do(f)
	}
	return m.os.At(filepath.Dir(p.dir), f)
}

// checkPlace reports why no other directory could take the place of this one. It leaves nothing behind.
func (m *Manager) checkPlace(p place) error {
	err := m.os.Do(func() error { return notMounted(p.dir) })
	if err != nil {
		return err
	}
	err = m.around(p, func() error { return probe(filepath.Dir(p.dir)) })
	if err != nil {
		return fmt.Errorf("make a directory beside %s: %w: the new data directory is built there; let %s write in %s, or set data_dir to %s, without a link that others than root can change",
			p.dir, err, m.os.Name, filepath.Dir(p.dir), p.dir)
	}
	return nil
}

// probe makes a folder in dir, or in the first above it that is there, and removes it again.
func probe(dir string) error {
	made, err := os.MkdirTemp(dir, ".matriarch-probe-")
	if errors.Is(err, fs.ErrNotExist) && dir != "/" {
		return probe(filepath.Dir(dir))
	}
	if err != nil {
		return err
	}
	return os.Remove(made)
}

// CheckPlace reports whether a data directory is a mount point: ErrMountPoint. osUser is the account that PostgreSQL runs as; empty: found as New does.
func CheckPlace(osUser, dataDir string) error {
	as, err := AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	p, err := placeOf(as, dataDir)
	if errors.Is(err, unix.ENOTDIR) {
		return nil // there is a file on the way: whoever makes the folder says where
	}
	if err != nil {
		return err
	}
	return as.Do(func() error { return notMounted(p.dir) })
}

// notMounted refuses a data directory in whose place, or in that of its log, something is mounted. What is not there is no mount point.
func notMounted(dir string) error {
	if mounted, err := mountPoint(dir); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: nothing can take the place of %s: set data_dir to a directory in it, for instance %s; what is there already is moved into that while PostgreSQL is stopped",
			ErrMountPoint, dir, filepath.Join(dir, "data")))
	}
	log := filepath.Join(dir, walDir)
	if mounted, err := mountPoint(log); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: the WAL of a clone would not lie on the disk that is mounted at %s: mount it elsewhere while PostgreSQL is stopped, and let %s be a link to a directory in it", ErrMountPoint, log, log))
	}
	return nil
}

func mountPoint(dir string) (bool, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO, &st)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, &fs.PathError{Op: "look at", Path: dir, Err: err}
	}
	if st.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 { // from Linux 5.8 on
		return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0, nil
	}
	var up unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, filepath.Dir(dir), 0, unix.STATX_INO, &up); err != nil {
		return false, &fs.PathError{Op: "look at", Path: filepath.Dir(dir), Err: err}
	}
	return up.Dev_major != st.Dev_major || up.Dev_minor != st.Dev_minor, nil
}

// part is a piece of a data directory that lies elsewhere: its log, or a tablespace.
type part struct {
	link string // in the data directory
	dir  string // where it leads
}

// ownFolder begins the names of the folders that parts of data directories have, inside the place that the operator chose for them. A link
// leads to each, so that no part is ever shared between a data directory in use and one that was set aside.
const ownFolder = "matriarch-"

// ownPattern is what folderFor makes; an operator may have folders with a name that only begins so.
var ownPattern = regexp.MustCompile(`^` + ownFolder + `(wal|\d+)-\d{8}T\d{6}\.\d{3}Z(-old)?$`)

func isOwn(dir string) bool { return ownPattern.MatchString(filepath.Base(dir)) }

// chosen is the place that the operator chose for a part.
func chosen(dir string) string {
	if isOwn(dir) {
		return filepath.Dir(dir)
	}
	return dir
}

// folderFor names a new folder for a part: wal, or the tablespace's number.
func folderFor(chosen, part, stamp string) string {
	return filepath.Join(chosen, ownFolder+part+"-"+stamp)
}

const walDir = "pg_wal"

// parts lists what a data directory has elsewhere.
func (m *Manager) parts(dir string) (out []part, err error) {
	err = m.os.Do(func() error {
		links := []string{filepath.Join(dir, walDir)}
		entries, err := os.ReadDir(filepath.Join(dir, "pg_tblspc"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, e := range entries {
			if _, err := strconv.ParseUint(e.Name(), 10, 32); err == nil {
				links = append(links, filepath.Join(dir, "pg_tblspc", e.Name()))
			}
		}
		for _, link := range links {
			to, err := os.Readlink(link)
			switch {
			case errors.Is(err, unix.EINVAL), errors.Is(err, fs.ErrNotExist): // it lies inside
				continue
			case err != nil:
				return err
			case !filepath.IsAbs(to):
				to = filepath.Join(filepath.Dir(link), to)
			}
			out = append(out, part{link, filepath.Clean(to)})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("look for what %s has elsewhere: %w", dir, err)
	}
	return out, nil
}

// setApart moves the parts of a stopped data directory from where the operator wants them into folders of its own. What comes after it there, a
// tablespace made anew in the same place for instance, then meets nothing old. Begun again it goes on where it was. What another server uses, too,
// or what cannot be moved, on a broken disk perhaps, stays where it is.
func (m *Manager) setApart(dir, stamp string) {
	all, err := m.parts(dir)
	if err != nil {
		m.log.Warn("files outside the old data directory stay in place", "error", err)
	}
	major := m.majorOf(dir)
	for _, p := range all {
		if isOwn(p.dir) {
			continue
		}
		name, mine := filepath.Base(p.link), func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major)) }
		if name == walDir {
			name, mine = "wal", isLog
		}
		used, err := m.inUse(p.dir)
		if err == nil && !used {
			err = m.os.Do(func() error { return moveApart(p, folderFor(p.dir, name, stamp), mine) })
		}
		if err != nil || used {
			m.log.Warn("a part of the old data directory stays where it is", "path", p.dir, "used_by_another_server", used, "error", err)
		}
	}
}

// isLog tells what PostgreSQL has in pg_wal from whatever else may lie on a disk of its own.
func isLog(e fs.DirEntry) bool {
	return e.Type().IsRegular() || e.Name() == "archive_status" || e.Name() == "summaries"
}

// moveApart does first what can fail.
func moveApart(p part, to string, mine func(fs.DirEntry) bool) error {
	entries, err := os.ReadDir(p.dir)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	next := p.link + ".new"
	if err := os.Remove(next); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Symlink(to, next); err != nil {
		return err
	}
	for _, e := range entries {
		if !mine(e) {
			continue
		}
		if err := os.Rename(filepath.Join(p.dir, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	if err := errors.Join(syncDir(to), syncDir(p.dir)); err != nil {
		return err
	}
	return rename(next, p.link)
}

// inUse reports whether a PostgreSQL that runs on this host has a part of its data directory in dir. Nodes that share a host can have the same place
// for a tablespace by mistake.
func (m *Manager) inUse(dir string) (used bool, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return true, err
	}
	seen := map[string]bool{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || !m.os.Runs(pid) {
			continue
		}
		cwd := filepath.Join("/proc", e.Name(), "cwd")
		to, err := os.Readlink(cwd)
		if err != nil || seen[to] {
			continue // it has ended, or is no server: that one can be looked at
		}
		seen[to] = true
		theirs, err := m.parts(cwd)
		if err == nil && m.leadTo(theirs, dir) {
			return true, nil
		}
	}
	return false, nil
}

// leadTo reports whether one of the parts lies in dir.
func (m *Manager) leadTo(parts []part, dir string) (yes bool) {
	_ = m.os.Do(func() error { // what is not there is nowhere
		at, err := os.Stat(dir)
		if err != nil {
			return err
		}
		for _, p := range parts {
			if st, err := os.Stat(p.dir); err == nil && os.SameFile(st, at) {
				yes = true
			}
		}
		return nil
	})
	return yes
}

// discard removes a directory that was set aside, with the folders that its parts have for themselves.
func (m *Manager) discard(p place, aside string) error {
	old, err := m.parts(aside)
	if err != nil {
		return err
	}
	live, err := m.parts(p.dir)
	if err != nil {
		return err
	}
	for _, o := range old {
		if !isOwn(o.dir) || m.leadTo(live, o.dir) {
			continue
		}
		if err := m.os.Do(func() error { return os.RemoveAll(o.dir) }); err != nil {
			return err
		}
	}
	return m.removeBeside(p, aside)
}

// removeBeside removes a folder beside the data directory: what is in it with the rights of PostgreSQL's account, and then the folder itself.
func (m *Manager) removeBeside(p place, path string) error {
	left := m.os.Do(func() error { return os.RemoveAll(path) })
	err := m.around(p, func() error { return os.Remove(path) })
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(left, err)
}

// alone reports where a part of the data directory lies beside parts of others. pg_rewind would delete those.
func (m *Manager) alone() error {
	all, err := m.parts(m.cfg.DataDir)
	if err != nil {
		return err
	}
	for _, p := range all {
		entries, err := m.os.ReadDir(p.dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("look for what else is in a tablespace's directory: %w", err)
		}
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return isOwn(e.Name()) }) {
			return fmt.Errorf("%s also has directories of other copies of the data, which pg_rewind would delete: a clone gets a directory of its own", p.dir)
		}
	}
	return nil
}
