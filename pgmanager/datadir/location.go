package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
)

// RealLocation is the path of the data directory with all symbolic links resolved. New and old data directories are its
// siblings, so they are on the same file system and can be swapped by renaming.
type RealLocation struct {
	Path           string // has no symbolic links, unlike Config.DataDir
	RootControlled bool   // only root can redirect the path; if false, PostgreSQL's account accesses it
}

// Locate resolves the symbolic links in the path of the data directory.
func (d *Dir) Locate() (RealLocation, error) { return locate(d.Host.Account, d.Host.DataDir) }

func locate(as osuser.Account, dataDir string) (RealLocation, error) {
	dir, sure, err := osuser.ResolveRootOwnedLinks(dataDir)
	if err == nil && !sure {
		err = as.Do(func() error {
			dir, err = resolveLinks(dataDir)
			return err
		})
	}
	if err != nil {
		return RealLocation{}, fmt.Errorf("could not resolve the path of the data directory: %w", err)
	}
	return RealLocation{dir, sure}, nil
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

// withParentDirRights runs f with the permissions that are needed to create, rename or remove siblings of the data
// directory.
func (d *Dir) withParentDirRights(p RealLocation, f func() error) error {
	if !p.RootControlled {
		return d.Host.Account.Do(f)
	}
	return d.Host.Account.WithDirRights(filepath.Dir(p.Path), f)
}

// CheckReplaceable returns an error if a new directory could not replace the data directory by renaming: the data
// directory or its pg_wal is a mount point, or the parent directory is not writable. The check leaves no files behind.
func (d *Dir) CheckReplaceable(p RealLocation) error {
	if err := d.Host.Account.Do(func() error { return CheckNoMounts(p.Path) }); err != nil {
		return err
	}
	err := d.withParentDirRights(p, func() error { return probeWritable(filepath.Dir(p.Path)) })
	if err != nil {
		return message.Errorf("could not create a directory next to %s, where the new data directory is built:"+
			"\nDETAIL: %w;"+
			"\nHINT: give user %s write access to %s, or set data_dir to %s, avoiding symbolic links that non-root "+
			"users can change", p.Path, err, d.Host.Account.Name, filepath.Dir(p.Path), p.Path)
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

// Discard deletes an old data directory that was renamed to setAsidePath when a clone or a restore replaced it. It also
// deletes the WAL and tablespace directories that Matriarch created for it, unless the current data directory uses
// them.
func (d *Dir) Discard(p RealLocation, setAsidePath string) error {
	old, err := d.ListExternalDirs(setAsidePath)
	if err != nil {
		return err
	}
	live, err := d.ListExternalDirs(p.Path)
	if err != nil {
		return err
	}
	for _, o := range old {
		if !IsManagedDir(o.Dir) || d.ContainsDir(live, o.Dir) {
			continue
		}
		if err := d.Host.RemoveAll(o.Dir); err != nil {
			return err
		}
	}
	return d.RemoveSibling(p, setAsidePath)
}

// RemoveSibling removes a directory that is next to the data directory. The contents are removed with the permissions
// of PostgreSQL's OS account.
func (d *Dir) RemoveSibling(p RealLocation, path string) error {
	left := d.Host.RemoveAll(path)
	err := d.withParentDirRights(p, func() error { return os.Remove(path) })
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(left, err)
}
