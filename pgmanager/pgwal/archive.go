package pgwal

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"matriarch/pgmanager/pgconf"
)

// PostgreSQL keeps each file of its log until archive_status says that it is done. With archive_mode=always standbys do so, too.
const (
	StatusDir   = "archive_status"
	ReadySuffix = ".ready"
	DoneSuffix  = ".done"
)

// Unarchived is what this server's archive_status says.
type Unarchived struct {
	Names  []string  // files that wait, in the order in which PostgreSQL hands them in
	Oldest time.Time // since when the first of these waits; zero: none does
}

// Unarchived lists the files of the log that wait for the archive.
func (d *Dir) Unarchived() (u Unarchived, err error) {
	dir := d.host.WALPath(StatusDir)
	entries, err := d.host.Account.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return u, fmt.Errorf("look for WAL that waits for the archive: %w", err)
	}
	for _, e := range entries {
		name, waits := strings.CutSuffix(e.Name(), ReadySuffix)
		if !waits {
			continue
		}
		u.Names = append(u.Names, name)
		if st, err := d.host.Account.Stat(filepath.Join(dir, e.Name())); err == nil && (u.Oldest.IsZero() || st.ModTime().Before(u.Oldest)) {
			u.Oldest = st.ModTime()
		}
	}
	slices.SortStableFunc(u.Names, func(a, b string) int { // histories first
		_, pastA := pgconf.ParseHistoryName(a)
		_, pastB := pgconf.ParseHistoryName(b)
		switch {
		case pastA && !pastB:
			return -1
		case pastB && !pastA:
			return 1
		}
		return strings.Compare(a, b)
	})
	return u, nil
}

// MarkArchived lets PostgreSQL forget files that the archive has by now. One that it has dealt with itself meanwhile is no error.
func (d *Dir) MarkArchived(names []string) error {
	dir := d.host.WALPath(StatusDir)
	err := d.host.Account.Do(func() error {
		for _, name := range names {
			err := os.Rename(filepath.Join(dir, name+ReadySuffix), filepath.Join(dir, name+DoneSuffix))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("note what the archive has: %w", err)
	}
	return nil
}

// MarkReady has PostgreSQL hand in segments of its log that nobody has marked, if wanted says so: it does not notice the end of a timeline that ends with its last
// segment before it wants to remove that.
func (d *Dir) MarkReady(wanted func(name string) bool) error {
	wal := d.host.WALPath()
	entries, err := d.host.Account.ReadDir(wal)
	if err != nil {
		return fmt.Errorf("look for WAL that was not marked: %w", err)
	}
	for _, e := range entries {
		status := filepath.Join(wal, StatusDir, e.Name())
		if e.IsDir() || !wanted(e.Name()) || d.host.Exists(status+ReadySuffix) || d.host.Exists(status+DoneSuffix) {
			continue
		}
		if err := d.host.ReplaceFile(status+ReadySuffix, nil, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// ResolvePath is the full path of a file that PostgreSQL names as seen from its data directory. It has to lie in there.
func (d *Dir) ResolvePath(path string) (string, error) { return ResolveWithin(d.host.DataDir, path) }

func ResolveWithin(dir, path string) (string, error) {
	full := path
	if !filepath.IsAbs(path) {
		full = filepath.Join(dir, path)
	}
	if rel, err := filepath.Rel(dir, full); err != nil || !filepath.IsLocal(rel) {
		return "", fmt.Errorf("%s does not lie in %s", path, dir)
	}
	return full, nil
}

// Listen opens the socket by which PostgreSQL hands its log in. Its account alone reaches it.
func (d *Dir) Listen(path string) (l net.Listener, err error) {
	if err := d.host.MakeConfiguredDir(d.host.SocketDir, 0o755); err != nil { // after a boot it is not there yet
		return nil, fmt.Errorf("listen for WAL requests: %w", err)
	}
	err = d.host.Account.Do(func() error {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) { // of an agent that was killed
			return err
		}
		u, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			return err
		}
		u.SetUnlinkOnClose(false) // by then the next agent may listen there
		l = u
		return os.Chmod(path, 0o600)
	})
	if err != nil {
		return nil, fmt.Errorf("listen for WAL requests on %s: %w", path, err)
	}
	return l, nil
}

// SocketExists reports whether a socket is still where Listen made it: cleaners of temporary folders remove them.
func (d *Dir) SocketExists(path string) bool { return d.host.Exists(path) }
