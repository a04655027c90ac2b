package datadir

import (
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

	"matriarch/internal/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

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
		if err != nil || !d.Host.Account.OwnsProcess(pid) {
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
