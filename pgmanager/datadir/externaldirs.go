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

	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// ExternalDir is a directory outside the data directory that a symbolic link in it points to: pg_wal or a tablespace.
type ExternalDir struct {
	Link string // the path of the link in the data directory
	Dir  string // the target of the link
}

// managedPrefix begins the name of each directory that Matriarch creates for pg_wal or a tablespace, inside the
// location that the operator has configured. Every clone or restore gets new directories, so the data directory never
// shares files with an old one that was set aside.
const managedPrefix = "matriarch-"

// managedPattern matches the full name of a WAL or tablespace directory that Matriarch has created. The prefix alone is
// not enough, because an operator's directories may have the same prefix.
var managedPattern = regexp.MustCompile(`^` + managedPrefix + `(wal|\d+)-\d{8}T\d{6}\.\d{3}Z(-old)?$`)

// IsManagedDir reports whether dir has the name of a WAL or tablespace directory that Matriarch has created.
func IsManagedDir(dir string) bool { return managedPattern.MatchString(filepath.Base(dir)) }

// ConfiguredLocation returns the location that the operator chose for a WAL or tablespace directory. Matriarch puts the
// files of each clone into a new subdirectory of that location. If dir is such a subdirectory, the result is its
// parent. Otherwise the result is dir itself.
func ConfiguredLocation(dir string) string {
	if IsManagedDir(dir) {
		return filepath.Dir(dir)
	}
	return dir
}

// ManagedDirFor returns the path location/matriarch-<name>-<timestamp> for a new WAL or tablespace directory. The
// argument name is "wal" or the OID of the tablespace.
func ManagedDirFor(location, name, timestamp string) string {
	return filepath.Join(location, managedPrefix+name+"-"+timestamp)
}

// ListExternalDirs lists the symbolic links for pg_wal and the tablespaces in data directory dir, with their targets.
func (d *Dir) ListExternalDirs(dir string) (out []ExternalDir, err error) {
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
			case errors.Is(err, unix.EINVAL), errors.Is(err, fs.ErrNotExist): // The entry is missing or is not a link.
				continue
			case err != nil:
				return err
			}
			out = append(out, ExternalDir{link, filepath.Clean(host.ResolvePath(filepath.Dir(link), to))})
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not list the tablespace and WAL directories of %s: %w", dir, err)
	}
	return out, nil
}

// isolateExternalDirs handles the WAL and tablespace directories to which the stopped data directory dir has symbolic
// links. It moves the files in each such directory into a new subdirectory, so that a later clone or tablespace can use
// the same location without finding old files. Files stay in place if another server uses their directory, or if they
// cannot be moved. The call can be repeated after a crash.
func (d *Dir) isolateExternalDirs(dir, stamp string) {
	all, err := d.ListExternalDirs(dir)
	if err != nil {
		d.Host.Log.Warn("could not set aside the tablespace and WAL directories of the old data directory; "+
			"leaving them in place", "error", err)
	}
	major := d.Host.ReadMajorVersion(dir)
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
			err = d.Host.Account.Do(func() error {
				return moveExternalDir(p, ManagedDirFor(p.Dir, name, stamp), belongs)
			})
		}
		if err != nil || used {
			d.Host.Log.Warn("a tablespace or WAL directory of the old data directory was not set aside and "+
				"remains in place", "path", p.Dir, "used_by_another_server", used, "error", err)
		}
	}
}

// isWALEntry reports whether an entry of the WAL directory belongs to PostgreSQL. The directory may be the root of a
// file system, with other entries such as lost+found.
func isWALEntry(e fs.DirEntry) bool {
	return e.Type().IsRegular() || e.Name() == "archive_status" || e.Name() == "summaries"
}

// moveExternalDir moves the selected entries of a WAL or tablespace directory into a new directory, and then points the
// symbolic link there. It creates the directory and the new link before moving anything, because these steps may fail.
func moveExternalDir(p ExternalDir, to string, shouldMove func(fs.DirEntry) bool) error {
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
		if !shouldMove(e) {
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

// isUsedByServer reports whether a running PostgreSQL server on this host uses dir for its WAL or for a tablespace.
// Nodes that share a host may accidentally have been given the same tablespace location.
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
			continue // The process has exited, was already checked, or is not a server.
		}
		seen[to] = true
		parts, err := d.ListExternalDirs(cwd)
		if err == nil && d.ContainsDir(parts, dir) {
			return true, nil
		}
	}
	return false, nil
}

// ContainsDir reports whether one of the links in externalDirs points to the directory dir, by comparing inodes.
func (d *Dir) ContainsDir(externalDirs []ExternalDir, dir string) (found bool) {
	_ = d.Host.Account.Do(func() error { // No link points to a missing directory.
		at, err := os.Stat(dir)
		if err != nil {
			return err
		}
		for _, p := range externalDirs {
			if st, err := os.Stat(p.Dir); err == nil && os.SameFile(st, at) {
				found = true
			}
		}
		return nil
	})
	return found
}

// checkOutside returns an error if the path dir leads into or through the data directory. A clone or a restore renames
// the data directory, and would leave a dangling link to dir. The argument name is "pg_wal" or a tablespace's OID.
func (d *Dir) checkOutside(data RealLocation, name, dir string) error {
	isInside := false
	_ = d.Host.Account.Do(func() error { // A path that cannot be resolved fails when it is used.
		for path := dir; path != filepath.Dir(path); path = filepath.Dir(path) {
			resolved, err := resolveLinks(path)
			isInside = isInside || err == nil && strings.HasPrefix(resolved+"/", data.Path+"/")
		}
		return nil
	})
	switch {
	case !isInside:
		return nil
	case name == host.WALDirName:
		return message.Errorf("the WAL directory %s is inside the data directory, which would be replaced:"+
			"\nHINT: set postgresql.wal_dir to a directory outside it, and restart Matriarch", ConfiguredLocation(dir))
	}
	return message.Errorf("the location %s of tablespace %s is inside the data directory, which would be replaced:"+
		"\nHINT: map it to a directory outside with postgresql.tablespace_map, and restart Matriarch",
		ConfiguredLocation(dir), name)
}

// CheckTablespacesPresent returns an error if the link of a tablespace leads to none of this server's files.
// PostgreSQL would start nevertheless, and fail only when it reads a table there.
func (d *Dir) CheckTablespacesPresent() error {
	all, err := d.ListExternalDirs(d.Host.DataDir)
	if err != nil {
		return err
	}
	prefix := fmt.Sprintf("PG_%d_", d.Host.ReadMajorVersion(d.Host.DataDir))
	for _, p := range all {
		oid := filepath.Base(p.Link)
		if oid == host.WALDirName {
			continue // PostgreSQL checks this link itself.
		}
		entries, err := d.Host.Account.ReadDir(p.Link + "/")
		if errutil.IgnoreNotExist(err) != nil {
			return fmt.Errorf("could not read tablespace %s: %w", oid, err)
		}
		if !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), prefix) }) {
			return message.Errorf("the files of tablespace %s are missing from %s:"+
				"\nHINT: mount its volume; if they are lost, run 'matriarch reinit %s'; if they were all temporary, "+
				"create the empty directory %sCATALOG there, with the catalog version from pg_controldata",
				oid, p.Dir, d.Host.Name, prefix)
		}
	}
	return nil
}

// CheckLinksLeadOutside returns an error if the link of pg_wal or of a tablespace leads back into the data directory.
// Neither pg_rewind nor a major upgrade would keep the files there.
func (d *Dir) CheckLinksLeadOutside() error {
	data, err := d.Locate()
	if err != nil {
		return err
	}
	all, err := d.ListExternalDirs(d.Host.DataDir)
	for _, p := range all {
		if err := d.checkOutside(data, filepath.Base(p.Link), p.Dir); err != nil {
			return err
		}
	}
	return err
}

// CheckExternalDirsNotShared returns an error if the server's external WAL directory or a tablespace directory contains
// a subdirectory that belongs to another data directory. pg_rewind would delete that subdirectory.
func (d *Dir) CheckExternalDirsNotShared() error {
	all, err := d.ListExternalDirs(d.Host.DataDir)
	if err != nil {
		return err
	}
	for _, p := range all {
		entries, err := d.Host.Account.ReadDir(p.Dir)
		if errutil.IgnoreNotExist(err) != nil {
			return fmt.Errorf("could not list the contents of a tablespace directory: %w", err)
		}
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return IsManagedDir(e.Name()) }) {
			return message.Errorf("%s also contains files of other data directories, which pg_rewind would delete:"+
				"\nDETAIL: the node must be cloned instead, into a separate directory", p.Dir)
		}
	}
	return nil
}
