package pgwal

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// PostgreSQL keeps each WAL file until archive_status marks it as done. With archive_mode=always, standbys do so too.
const (
	StatusDir   = "archive_status"
	ReadySuffix = ".ready"
	DoneSuffix  = ".done"
)

// Unarchived describes the WAL files that are marked as ready in archive_status.
type Unarchived struct {
	Names  []string  // in the order in which PostgreSQL archives them
	Oldest time.Time // when the oldest file became ready; zero if there is none
}

// Unarchived lists the WAL files that wait to be archived.
func (d *Dir) Unarchived() (u Unarchived, err error) {
	dir := d.Host.WALPath(StatusDir)
	entries, err := d.Host.Account.ReadDir(dir)
	if errutil.IgnoreNotExist(err) != nil {
		return u, fmt.Errorf("could not list the WAL files that are waiting to be archived: %w", err)
	}
	var histories []string
	for _, e := range entries {
		name, waits := strings.CutSuffix(e.Name(), ReadySuffix)
		if !waits {
			continue
		}
		if _, isHistory := pgformat.ParseHistoryName(name); isHistory {
			histories = append(histories, name)
		} else {
			u.Names = append(u.Names, name)
		}
		if st, err := d.Host.Account.Stat(filepath.Join(dir, e.Name())); err == nil &&
			(u.Oldest.IsZero() || st.ModTime().Before(u.Oldest)) {
			u.Oldest = st.ModTime()
		}
	}
	slices.Sort(u.Names) // The suffix has affected the order of the entries.
	u.Names = append(histories, u.Names...)
	return u, nil
}

// MarkArchived marks files as done, so that PostgreSQL may remove them. It ignores files that are no longer marked as
// ready.
func (d *Dir) MarkArchived(names []string) error {
	dir := d.Host.WALPath(StatusDir)
	err := d.Host.Account.Do(func() error {
		for _, name := range names {
			err := os.Rename(filepath.Join(dir, name+ReadySuffix), filepath.Join(dir, name+DoneSuffix))
			if errutil.IgnoreNotExist(err) != nil {
				return err
			}
		}
		return nil
	})
	return errutil.Wrap(err, "could not mark WAL files as archived")
}

// MarkReady creates a .ready file for each file in pg_wal that has no archive status and for which shouldArchive
// returns true. This is needed when a timeline ends exactly at a segment boundary: PostgreSQL does not mark that
// segment until it is about to remove it.
func (d *Dir) MarkReady(shouldArchive func(name string) bool) error {
	entries, err := d.listFiles()
	if err != nil {
		return fmt.Errorf("could not list the WAL files without an archive status: %w", err)
	}
	for _, e := range entries {
		status := d.Host.WALPath(StatusDir, e.Name())
		if e.IsDir() || !shouldArchive(e.Name()) ||
			d.Host.Exists(status+ReadySuffix) || d.Host.Exists(status+DoneSuffix) {
			continue
		}
		if err := d.Host.ReplaceFile(status+ReadySuffix, nil); err != nil {
			return err
		}
	}
	return nil
}

// ResolvePath returns the absolute form of a path from an archive_command or restore_command (%p). It returns an error
// if the path lies outside the data directory.
func (d *Dir) ResolvePath(path string) (string, error) { return ResolveWithin(d.Host.DataDir, path) }

// ResolveWithin returns the absolute form of a path relative to dir, or an error if the path leaves dir.
func ResolveWithin(dir, path string) (string, error) {
	full := host.ResolvePath(dir, path)
	if rel, err := filepath.Rel(dir, full); err != nil || !filepath.IsLocal(rel) {
		return "", fmt.Errorf("path %s is outside directory %s", path, dir)
	}
	return full, nil
}

// Listen opens the Unix socket through which archive_command and restore_command call the agent. Only PostgreSQL's
// account can connect.
func (d *Dir) Listen(path string) (l net.Listener, err error) {
	if err := d.Host.MakeConfiguredDir(d.Host.SocketDir, 0o755); err != nil { // The directory is missing after a boot.
		return nil, fmt.Errorf("could not create the directory of the WAL archiving socket: %w", err)
	}
	err = d.Host.Account.Do(func() error {
		// A killed agent leaves its socket behind.
		if err := os.Remove(path); errutil.IgnoreNotExist(err) != nil {
			return err
		}
		u, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			return err
		}
		u.SetUnlinkOnClose(false) // The next agent may be listening there by then.
		l = u
		return os.Chmod(path, 0o600)
	})
	if err != nil {
		return nil, fmt.Errorf("could not listen on the WAL archiving socket %s: %w", path, err)
	}
	return l, nil
}

// SocketExists reports whether the socket file that Listen created still exists. Programs such as systemd-tmpfiles may
// remove it.
func (d *Dir) SocketExists(path string) bool { return d.Host.Exists(path) }
