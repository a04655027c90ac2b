package datadir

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
	"sync"

	"golang.org/x/sys/unix"

	"matriarch/internal/account"
	"matriarch/pgmanager/host"
)

// Dir is the data directory of the server, together with the directories that lie beside it.
type Dir struct {
	host  *host.Host
	state *host.StateStore

	sweepMu sync.Mutex // held while the remains of an interrupted clone are removed
}

// NewDir returns the Dir of a server. A server must have only one.
func NewDir(h *host.Host, state *host.StateStore) *Dir {
	return &Dir{host: h, state: state}
}

// ErrMountPoint means that the data directory, or its pg_wal, is a mount point: nothing can take its place.
var ErrMountPoint = errors.New("a mount point is where a clone has to put a directory")

// Place is where the data directory lies. What replaces it, and what is kept of it, lies beside it, on the same disk.
type Place struct {
	Path           string // no link, unlike Config.DataDir
	RootControlled bool   // root alone decided on that: else no step around it has more rights than PostgreSQL's account
}

// Locate follows the links in the place of the data directory.
func (d *Dir) Locate() (Place, error) { return locate(d.host.Account, d.host.DataDir) }

func locate(as account.Account, dataDir string) (Place, error) {
	dir, sure, err := account.Behind(dataDir)
	if err == nil && !sure {
		err = as.Do(func() error {
			dir, err = resolveLinks(dataDir)
			return err
		})
	}
	if err != nil {
		return Place{}, fmt.Errorf("find the data directory: %w", err)
	}
	return Place{dir, sure}, nil
}

// resolveLinks resolves a path whose end may be missing.
func resolveLinks(path string) (string, error) {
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
	dir, err := resolveLinks(filepath.Dir(path))
	return filepath.Join(dir, filepath.Base(path)), err
}

// doBeside runs f, which makes, renames or removes folders beside the data directory.
func (d *Dir) doBeside(p Place, f func() error) error {
	if !p.RootControlled {
		return d.host.Account.Do(f)
	}
	return d.host.Account.At(filepath.Dir(p.Path), f)
}

// CheckReplaceable reports why no other directory could take the place of this one. It leaves nothing behind.
func (d *Dir) CheckReplaceable(p Place) error {
	err := d.host.Account.Do(func() error { return CheckNoMounts(p.Path) })
	if err != nil {
		return err
	}
	err = d.doBeside(p, func() error { return probeWritable(filepath.Dir(p.Path)) })
	if err != nil {
		return fmt.Errorf("make a directory beside %s: %w: the new data directory is built there; let %s write in %s, or set data_dir to %s, without a link that others than root can change",
			p.Path, err, d.host.Account.Name, filepath.Dir(p.Path), p.Path)
	}
	return nil
}

// probeWritable makes a folder in dir, or in the first above it that is there, and removes it again.
func probeWritable(dir string) error {
	made, err := os.MkdirTemp(dir, ".matriarch-probe-")
	if errors.Is(err, fs.ErrNotExist) && dir != "/" {
		return probeWritable(filepath.Dir(dir))
	}
	if err != nil {
		return err
	}
	return os.Remove(made)
}

// CheckNotMountPoint reports whether a data directory is a mount point: ErrMountPoint. osUser is the account that PostgreSQL runs as; empty: found as New does.
func CheckNotMountPoint(osUser, dataDir string) error {
	as, err := host.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	p, err := locate(as, dataDir)
	if errors.Is(err, unix.ENOTDIR) {
		return nil // there is a file on the way: whoever makes the folder says where
	}
	if err != nil {
		return err
	}
	return as.Do(func() error { return CheckNoMounts(p.Path) })
}

// CheckNoMounts refuses a data directory in whose place, or in that of its log, something is mounted. What is not there is no mount point.
func CheckNoMounts(dir string) error {
	if mounted, err := isMountPoint(dir); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: nothing can take the place of %s: set data_dir to a directory in it, for instance %s; what is there already is moved into that while PostgreSQL is stopped",
			ErrMountPoint, dir, filepath.Join(dir, "data")))
	}
	log := filepath.Join(dir, host.WALDirName)
	if mounted, err := isMountPoint(log); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: the WAL of a clone would not lie on the disk that is mounted at %s: mount it elsewhere while PostgreSQL is stopped, and let %s be a link to a directory in it", ErrMountPoint, log, log))
	}
	return nil
}

func isMountPoint(dir string) (bool, error) {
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

// Part is a piece of a data directory that lies elsewhere: its log, or a tablespace.
type Part struct {
	Link string // in the data directory
	Dir  string // where it leads
}

// managedPrefix begins the names of the folders that parts of data directories have, inside the place that the operator chose for them. A link
// leads to each, so that no part is ever shared between a data directory in use and one that was set aside.
const managedPrefix = "matriarch-"

// managedPattern is what ManagedDirFor makes; an operator may have folders with a name that only begins so.
var managedPattern = regexp.MustCompile(`^` + managedPrefix + `(wal|\d+)-\d{8}T\d{6}\.\d{3}Z(-old)?$`)

func IsManagedDir(dir string) bool { return managedPattern.MatchString(filepath.Base(dir)) }

// ConfiguredLocation is the place that the operator chose for a part.
func ConfiguredLocation(dir string) string {
	if IsManagedDir(dir) {
		return filepath.Dir(dir)
	}
	return dir
}

// ManagedDirFor names a new folder for a part: wal, or the tablespace's number.
func ManagedDirFor(chosen, part, stamp string) string {
	return filepath.Join(chosen, managedPrefix+part+"-"+stamp)
}

// ListParts lists what a data directory has elsewhere.
func (d *Dir) ListParts(dir string) (out []Part, err error) {
	err = d.host.Account.Do(func() error {
		links := []string{filepath.Join(dir, host.WALDirName)}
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
			out = append(out, Part{link, filepath.Clean(to)})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("look for what %s has elsewhere: %w", dir, err)
	}
	return out, nil
}

// isolateParts moves the parts of a stopped data directory from where the operator wants them into folders of its own. What comes after it there, a
// tablespace made anew in the same place for instance, then meets nothing old. Begun again it goes on where it was. What another server uses, too,
// or what cannot be moved, on a broken disk perhaps, stays where it is.
func (d *Dir) isolateParts(dir, stamp string) {
	all, err := d.ListParts(dir)
	if err != nil {
		d.host.Log.Warn("files outside the old data directory stay in place", "error", err)
	}
	major := d.host.MajorOf(dir)
	for _, p := range all {
		if IsManagedDir(p.Dir) {
			continue
		}
		name, mine := filepath.Base(p.Link), func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major)) }
		if name == host.WALDirName {
			name, mine = "wal", isWALEntry
		}
		used, err := d.isUsedByServer(p.Dir)
		if err == nil && !used {
			err = d.host.Account.Do(func() error { return movePart(p, ManagedDirFor(p.Dir, name, stamp), mine) })
		}
		if err != nil || used {
			d.host.Log.Warn("a part of the old data directory stays where it is", "path", p.Dir, "used_by_another_server", used, "error", err)
		}
	}
}

// isWALEntry tells what PostgreSQL has in pg_wal from whatever else may lie on a disk of its own.
func isWALEntry(e fs.DirEntry) bool {
	return e.Type().IsRegular() || e.Name() == "archive_status" || e.Name() == "summaries"
}

// movePart does first what can fail.
func movePart(p Part, to string, mine func(fs.DirEntry) bool) error {
	entries, err := os.ReadDir(p.Dir)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	next := p.Link + ".new"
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
		if err := os.Rename(filepath.Join(p.Dir, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	if err := errors.Join(host.SyncDir(to), host.SyncDir(p.Dir)); err != nil {
		return err
	}
	return host.RenameDurably(next, p.Link)
}

// isUsedByServer reports whether a PostgreSQL that runs on this host has a part of its data directory in dir. Nodes that share a host can have the same place
// for a tablespace by mistake.
func (d *Dir) isUsedByServer(dir string) (used bool, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return true, err
	}
	seen := map[string]bool{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || !d.host.Account.Runs(pid) {
			continue
		}
		cwd := filepath.Join("/proc", e.Name(), "cwd")
		to, err := os.Readlink(cwd)
		if err != nil || seen[to] {
			continue // it has ended, or is no server: that one can be looked at
		}
		seen[to] = true
		theirs, err := d.ListParts(cwd)
		if err == nil && d.AnyPartIn(theirs, dir) {
			return true, nil
		}
	}
	return false, nil
}

// AnyPartIn reports whether one of the parts lies in dir.
func (d *Dir) AnyPartIn(parts []Part, dir string) (yes bool) {
	_ = d.host.Account.Do(func() error { // what is not there is nowhere
		at, err := os.Stat(dir)
		if err != nil {
			return err
		}
		for _, p := range parts {
			if st, err := os.Stat(p.Dir); err == nil && os.SameFile(st, at) {
				yes = true
			}
		}
		return nil
	})
	return yes
}

// Discard removes a directory that was set aside, with the folders that its parts have for themselves.
func (d *Dir) Discard(p Place, aside string) error {
	old, err := d.ListParts(aside)
	if err != nil {
		return err
	}
	live, err := d.ListParts(p.Path)
	if err != nil {
		return err
	}
	for _, o := range old {
		if !IsManagedDir(o.Dir) || d.AnyPartIn(live, o.Dir) {
			continue
		}
		if err := d.host.Account.Do(func() error { return os.RemoveAll(o.Dir) }); err != nil {
			return err
		}
	}
	return d.RemoveBeside(p, aside)
}

// RemoveBeside removes a folder beside the data directory: what is in it with the rights of PostgreSQL's account, and then the folder itself.
func (d *Dir) RemoveBeside(p Place, path string) error {
	left := d.host.Account.Do(func() error { return os.RemoveAll(path) })
	err := d.doBeside(p, func() error { return os.Remove(path) })
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(left, err)
}

// CheckPartsNotShared reports where a part of the data directory lies beside parts of others. pg_rewind would delete those.
func (d *Dir) CheckPartsNotShared() error {
	all, err := d.ListParts(d.host.DataDir)
	if err != nil {
		return err
	}
	for _, p := range all {
		entries, err := d.host.Account.ReadDir(p.Dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("look for what else is in a tablespace's directory: %w", err)
		}
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return IsManagedDir(e.Name()) }) {
			return fmt.Errorf("%s also has directories of other copies of the data, which pg_rewind would delete: a clone gets a directory of its own", p.Dir)
		}
	}
	return nil
}

// DataSystemID returns the system identifier of the database cluster in a data directory, and "" when the directory is empty or
// missing. Anything else in it is an error. osUser is the account that PostgreSQL runs as; empty: found as New does.
func DataSystemID(osUser, dataDir string) (string, error) {
	as, err := host.AccountFor(osUser, dataDir)
	if err != nil {
		return "", err
	}
	empty, err := host.IsEmptyDir(as, dataDir)
	if err != nil || empty {
		return "", err
	}
	if err := RefuseMountPoint(as, dataDir); err != nil {
		return "", err
	}
	if _, err := as.Stat(filepath.Join(dataDir, "PG_VERSION")); err != nil {
		return "", fmt.Errorf("data directory %s is not empty and holds no database cluster: move it away, or name another with --data-dir", dataDir)
	}
	return host.SystemIDOf(as, dataDir)
}

// RefuseMountPoint returns an error if the data directory is the top of an empty file system, as initdb does.
func RefuseMountPoint(as account.Account, dataDir string) error {
	if entries, err := as.ReadDir(dataDir); err == nil && len(entries) == 1 && entries[0].Name() == "lost+found" {
		return fmt.Errorf("data directory %s holds only lost+found, so it is a mount point: use a subdirectory, as in --data-dir %s", dataDir, filepath.Join(dataDir, "data"))
	}
	return nil
}
