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
	"matriarch/internal/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// Dir is the data directory of the server, together with the directories that lie beside it.
type Dir struct {
	Host  *host.Host
	State *host.StateStore

	sweepMu sync.Mutex // held while the remains of an interrupted clone are removed
}

// ErrMountPoint means that the data directory or its pg_wal is a mount point, which a rename cannot replace.
var ErrMountPoint = errors.New("a mount point is where a clone has to put a directory")

// Place is the real location of the data directory. New copies and old ones lie beside it, on the same file system.
type Place struct {
	Path           string // has no symbolic links, unlike Config.DataDir
	RootControlled bool   // only root can change the path; otherwise work there uses PostgreSQL's account
}

// Locate resolves the symbolic links in the path of the data directory.
func (d *Dir) Locate() (Place, error) { return locate(d.Host.Account, d.Host.DataDir) }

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

// resolveLinks resolves a path whose last elements may be missing.
func resolveLinks(path string) (string, error) {
	real, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, fs.ErrNotExist) || path == "/" {
		return real, err
	}
	if to, err := os.Readlink(path); err == nil {
		return filepath.Clean(host.ResolvePath(filepath.Dir(path), to)), nil
	}
	dir, err := resolveLinks(filepath.Dir(path))
	return filepath.Join(dir, filepath.Base(path)), err
}

// doBeside runs f with the rights that creating, renaming or removing directories beside the data directory needs.
func (d *Dir) doBeside(p Place, f func() error) error {
	if !p.RootControlled {
		return d.Host.Account.Do(f)
	}
	return d.Host.Account.At(filepath.Dir(p.Path), f)
}

// CheckReplaceable returns an error if no other directory could replace the data directory. It leaves nothing behind.
func (d *Dir) CheckReplaceable(p Place) error {
	if err := d.Host.Account.Do(func() error { return CheckNoMounts(p.Path) }); err != nil {
		return err
	}
	err := d.doBeside(p, func() error { return probeWritable(filepath.Dir(p.Path)) })
	if err != nil {
		return fmt.Errorf("make a directory beside %s: %w: the new data directory is built there; "+
			"let %s write in %s, or set data_dir to %s, without a link that others than root can change",
			p.Path, err, d.Host.Account.Name, filepath.Dir(p.Path), p.Path)
	}
	return nil
}

// probeWritable creates and removes a directory in dir, or in its nearest ancestor that exists.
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

// CheckNotMountPoint returns ErrMountPoint if a data directory or its pg_wal is a mount point. osUser is passed to
// host.AccountFor.
func CheckNotMountPoint(osUser, dataDir string) error {
	as, err := host.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	p, err := locate(as, dataDir)
	if errors.Is(err, unix.ENOTDIR) {
		return nil // The path leads through a file. Creating the directory reports that.
	}
	if err != nil {
		return err
	}
	return as.Do(func() error { return CheckNoMounts(p.Path) })
}

// CheckNoMounts returns an error if the data directory dir or its pg_wal is a mount point. A clone replaces both by
// renaming, which fails on a mount point.
func CheckNoMounts(dir string) error {
	if mounted, err := isMountPoint(dir); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: nothing can take the place of %s: set data_dir to a directory in it, "+
			"for instance %s; what is there already is moved into that while PostgreSQL is stopped",
			ErrMountPoint, dir, filepath.Join(dir, "data")))
	}
	wal := filepath.Join(dir, host.WALDirName)
	if mounted, err := isMountPoint(wal); mounted || err != nil {
		return cmp.Or(err, fmt.Errorf("%w: the WAL of a clone would not lie on the disk that is mounted at %s: "+
			"mount it elsewhere while PostgreSQL is stopped, and let %s be a link to a directory in it",
			ErrMountPoint, wal, wal))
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

// Part is a part of a data directory that lies elsewhere: pg_wal or a tablespace.
type Part struct {
	Link string // in the data directory
	Dir  string // the target of the link
}

// managedPrefix begins the name of the directory that Matriarch creates for a part, inside the location that the
// operator has configured. Each copy has its own, so the data directory shares no part with one that was set aside.
const managedPrefix = "matriarch-"

// managedPattern matches the names that ManagedDirFor returns. An operator's directories may have the same prefix.
var managedPattern = regexp.MustCompile(`^` + managedPrefix + `(wal|\d+)-\d{8}T\d{6}\.\d{3}Z(-old)?$`)

// IsManagedDir reports whether Matriarch has created dir for a part.
func IsManagedDir(dir string) bool { return managedPattern.MatchString(filepath.Base(dir)) }

// ConfiguredLocation returns the location that the operator has configured for the part in dir.
func ConfiguredLocation(dir string) string {
	if IsManagedDir(dir) {
		return filepath.Dir(dir)
	}
	return dir
}

// ManagedDirFor returns the path of a new directory for a part, which is "wal" or the OID of a tablespace.
func ManagedDirFor(chosen, part, stamp string) string {
	return filepath.Join(chosen, managedPrefix+part+"-"+stamp)
}

// ListParts lists the parts of the data directory dir that lie elsewhere.
func (d *Dir) ListParts(dir string) (out []Part, err error) {
	err = d.Host.Account.Do(func() error {
		links := []string{filepath.Join(dir, host.WALDirName)}
		entries, err := os.ReadDir(filepath.Join(dir, "pg_tblspc"))
		if errutil.IgnoreNotExist(err) != nil {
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
			case errors.Is(err, unix.EINVAL), errors.Is(err, fs.ErrNotExist): // The part is not a link.
				continue
			case err != nil:
				return err
			}
			out = append(out, Part{link, filepath.Clean(host.ResolvePath(filepath.Dir(link), to))})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("look for what %s has elsewhere: %w", dir, err)
	}
	return out, nil
}

// isolateParts moves the parts of a stopped data directory from their configured locations into managed directories. A
// tablespace that is later created in the same location then finds no old files. The call can be repeated after a
// crash. A part stays in place if another server uses it, or if it cannot be moved.
func (d *Dir) isolateParts(dir, stamp string) {
	all, err := d.ListParts(dir)
	if err != nil {
		d.Host.Log.Warn("files outside the old data directory stay in place", "error", err)
	}
	major := d.Host.MajorOf(dir)
	for _, p := range all {
		if IsManagedDir(p.Dir) {
			continue
		}
		name, belongs := filepath.Base(p.Link), func(e fs.DirEntry) bool {
			return strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", major))
		}
		if name == host.WALDirName {
			name, belongs = "wal", isWALEntry
		}
		used, err := d.isUsedByServer(p.Dir)
		if err == nil && !used {
			err = d.Host.Account.Do(func() error { return movePart(p, ManagedDirFor(p.Dir, name, stamp), belongs) })
		}
		if err != nil || used {
			d.Host.Log.Warn("a part of the old data directory stays where it is", "path", p.Dir,
				"used_by_another_server", used, "error", err)
		}
	}
}

// isWALEntry distinguishes PostgreSQL's entries in pg_wal from other entries at the top of a file system.
func isWALEntry(e fs.DirEntry) bool {
	return e.Type().IsRegular() || e.Name() == "archive_status" || e.Name() == "summaries"
}

// movePart moves the selected entries of a part and redirects its link. The steps that may fail come first.
func movePart(p Part, to string, belongs func(fs.DirEntry) bool) error {
	entries, err := os.ReadDir(p.Dir)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	next := p.Link + ".new"
	if err := os.Remove(next); errutil.IgnoreNotExist(err) != nil {
		return err
	}
	if err := os.Symlink(to, next); err != nil {
		return err
	}
	for _, e := range entries {
		if !belongs(e) {
			continue
		}
		if err := os.Rename(filepath.Join(p.Dir, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	if err := errors.Join(durable.SyncDir(to), durable.SyncDir(p.Dir)); err != nil {
		return err
	}
	return host.RenameDurably(next, p.Link)
}

// isUsedByServer reports whether a running PostgreSQL server on this host has a part in dir. Nodes that share a host
// may have been given the same location for a tablespace by mistake.
func (d *Dir) isUsedByServer(dir string) (used bool, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return true, err
	}
	seen := map[string]bool{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || !d.Host.Account.Runs(pid) {
			continue
		}
		cwd := filepath.Join("/proc", e.Name(), "cwd")
		to, err := os.Readlink(cwd)
		if err != nil || seen[to] {
			continue // The process has ended, or is not a server: a server could be inspected.
		}
		seen[to] = true
		parts, err := d.ListParts(cwd)
		if err == nil && d.AnyPartIn(parts, dir) {
			return true, nil
		}
	}
	return false, nil
}

// AnyPartIn reports whether one of the parts is the directory dir.
func (d *Dir) AnyPartIn(parts []Part, dir string) (yes bool) {
	_ = d.Host.Account.Do(func() error { // A missing directory has no parts.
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

// Discard removes a data directory that was set aside, and the managed directories of its parts.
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
		if err := d.Host.RemoveAll(o.Dir); err != nil {
			return err
		}
	}
	return d.RemoveBeside(p, aside)
}

// RemoveBeside removes a directory beside the data directory. It removes the contents with the rights of PostgreSQL's
// account.
func (d *Dir) RemoveBeside(p Place, path string) error {
	left := d.Host.RemoveAll(path)
	err := d.doBeside(p, func() error { return os.Remove(path) })
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(left, err)
}

// CheckPartsNotShared returns an error if the location of a part also holds parts of other copies, which pg_rewind
// would delete.
func (d *Dir) CheckPartsNotShared() error {
	all, err := d.ListParts(d.Host.DataDir)
	if err != nil {
		return err
	}
	for _, p := range all {
		entries, err := d.Host.Account.ReadDir(p.Dir)
		if errutil.IgnoreNotExist(err) != nil {
			return fmt.Errorf("look for what else is in a tablespace's directory: %w", err)
		}
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return IsManagedDir(e.Name()) }) {
			return fmt.Errorf("%s also has directories of other copies of the data, which pg_rewind would delete: "+
				"a clone gets a directory of its own", p.Dir)
		}
	}
	return nil
}

// DataSystemID returns the system identifier of the cluster in a data directory, or "" if the directory is empty or
// missing. Any other content is an error. osUser is passed to host.AccountFor.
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
		return "", fmt.Errorf("data directory %s is not empty and holds no database cluster: move it away, "+
			"or name another with --data-dir", dataDir)
	}
	return host.SystemIDOf(as, dataDir)
}

// RefuseMountPoint returns an error if the data directory is the top of an empty file system, as initdb does.
func RefuseMountPoint(as account.Account, dataDir string) error {
	if entries, err := as.ReadDir(dataDir); err == nil && len(entries) == 1 && entries[0].Name() == "lost+found" {
		return fmt.Errorf("data directory %s holds only lost+found, so it is a mount point: use a subdirectory, "+
			"as in --data-dir %s", dataDir, filepath.Join(dataDir, "data"))
	}
	return nil
}
