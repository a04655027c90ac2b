package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// PostgreSQL keeps each file of its log until archive_status says that it is done. With archive_mode=always standbys do so, too.
const (
	statusDir = "archive_status"
	ready     = ".ready"
	done      = ".done"
)

// Unarchived is what this server's archive_status says.
type Unarchived struct {
	Names  []string  // files that wait, in the order in which PostgreSQL hands them in
	Oldest time.Time // since when the first of these waits; zero: none does
}

// Unarchived lists the files of the log that wait for the archive.
func (m *Manager) Unarchived() (u Unarchived, err error) {
	dir := filepath.Join(m.cfg.DataDir, walDir, statusDir)
	entries, err := m.os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return u, fmt.Errorf("look for WAL that waits for the archive: %w", err)
	}
	for _, e := range entries {
		name, waits := strings.CutSuffix(e.Name(), ready)
		if !waits {
			continue
		}
		u.Names = append(u.Names, name)
		if st, err := m.os.Stat(filepath.Join(dir, e.Name())); err == nil && (u.Oldest.IsZero() || st.ModTime().Before(u.Oldest)) {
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

// Archived lets PostgreSQL forget files that the archive has by now. One that it has dealt with itself meanwhile is no error.
func (m *Manager) Archived(names []string) error {
	dir := filepath.Join(m.cfg.DataDir, walDir, statusDir)
	err := m.os.Do(func() error {
		for _, name := range names {
			err := os.Rename(filepath.Join(dir, name+ready), filepath.Join(dir, name+done))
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

// HandInAgain has PostgreSQL hand in segments of its log that nobody has marked, if wanted says so: it does not notice the end of a timeline that ends with its last
// segment before it wants to remove that.
func (m *Manager) HandInAgain(wanted func(name string) bool) error {
	wal := filepath.Join(m.cfg.DataDir, walDir)
	entries, err := m.os.ReadDir(wal)
	if err != nil {
		return fmt.Errorf("look for WAL that was not marked: %w", err)
	}
	for _, e := range entries {
		status := filepath.Join(wal, statusDir, e.Name())
		if e.IsDir() || !wanted(e.Name()) || m.exists(status+ready) || m.exists(status+done) {
			continue
		}
		if err := m.replace(status+ready, nil, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// OwnArchive are the operator's own archive_command and restore_command; empty: none.
func (m *Manager) OwnArchive() (push, get string) { return ownArchive(m.settings(Conf{}).Parameters) }

// LogFile is where a file of the log lies, and when it was last written; zero: it is not there.
func (m *Manager) LogFile(name string) (path string, written time.Time) {
	path = filepath.Join(m.cfg.DataDir, walDir, name)
	if st, err := m.os.Stat(path); err == nil {
		written = st.ModTime()
	}
	return path, written
}

// InData is the full path of a file that PostgreSQL names as seen from its data directory. It has to lie in there.
func (m *Manager) InData(path string) (string, error) { return within(m.cfg.DataDir, path) }

// InPast is the same for the copy of a restore, or of a clone from a backup.
func (m *Manager) InPast(path string) (string, error) {
	if u := m.replaying.Load(); u != nil {
		return within(u.layout.dir, path)
	}
	p, err := m.home()
	if err != nil {
		return "", err
	}
	return within(p.dir+pastDir, path)
}

func within(dir, path string) (string, error) {
	full := path
	if !filepath.IsAbs(path) {
		full = filepath.Join(dir, path)
	}
	if rel, err := filepath.Rel(dir, full); err != nil || !filepath.IsLocal(rel) {
		return "", fmt.Errorf("%s does not lie in %s", path, dir)
	}
	return full, nil
}

// SegmentSize is that of the log's files in bytes.
func (m *Manager) SegmentSize(ctx context.Context) (uint64, error) {
	c, err := m.ControlData(ctx)
	if past, perr := m.InPast("."); err != nil && perr == nil && m.exists(past) { // a restore of data that is lost
		c, err = m.controlOf(ctx, past)
	}
	return c.SegmentSize, err
}

// ListenForLog opens the socket by which PostgreSQL hands its log in. Its account alone reaches it.
func (m *Manager) ListenForLog(path string) (l net.Listener, err error) {
	if err := m.makeConfiguredDir(m.cfg.SocketDir, 0o755); err != nil { // after a boot it is not there yet
		return nil, fmt.Errorf("listen for WAL requests: %w", err)
	}
	err = m.os.Do(func() error {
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

// Listens reports whether a socket is still where ListenForLog made it: cleaners of temporary folders remove them.
func (m *Manager) Listens(path string) bool { return m.exists(path) }

// takeOver gives a clone in dir, complete but for that, the log that its source has yet to archive. pg_basebackup takes what it brings for archived, and
// brings nothing from before it began: if the source were lost, nobody would archive that.
func (m *Manager) takeOver(ctx context.Context, up Upstream, dir string) error {
	c, err := m.connect(ctx, up)
	if err != nil {
		return err
	}
	defer closeConn(c)
	rows, err := c.Query(ctx, "SELECT left(name, -length($1)) FROM pg_ls_archive_statusdir() WHERE right(name, length($1)) = $1 ORDER BY 1", ready)
	if err != nil {
		return err
	}
	waits, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(waits) == 0 {
		return err
	}
	first, err := m.backupLabel(dir, "START WAL LOCATION") // 0/2000028 (file 000000010000000000000002)
	if err != nil {
		return err
	}
	_, first, _ = strings.Cut(strings.TrimSuffix(first, ")"), "(file ")
	for _, name := range waits {
		path := filepath.Join(dir, walDir, name)
		if !m.exists(path) {
			if len(name) == len(first) && name[8:] >= first[8:] { // its stream brings that
				continue
			}
			if err := m.fetchLog(ctx, c, name, path); err != nil {
				return fmt.Errorf("fetch %s: %w", name, err)
			}
		}
		status := filepath.Join(dir, walDir, statusDir, name)
		if err := m.replace(status+ready, nil, 0o600); err != nil {
			return err
		}
		if err := m.os.Do(func() error { return os.Remove(status + done) }); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// logPiece is how much of a file of the log is fetched at once, in bytes.
const logPiece = 4 << 20

// fetchLog copies a file of another server's log.
func (m *Manager) fetchLog(ctx context.Context, c *pgx.Conn, name, to string) error {
	part := to + ".part"
	defer m.os.Do(func() error { return os.Remove(part) }) //nolint:errcheck // it has its name by now
	for at := int64(0); ; at += logPiece {
		var b []byte
		if err := c.QueryRow(ctx, "SELECT pg_read_binary_file('pg_wal/' || $1, $2, $3)", name, at, logPiece).Scan(&b); err != nil {
			return err
		}
		err := m.os.Do(func() error { return addTo(part, at, b) })
		if err != nil {
			return err
		}
		if len(b) < logPiece {
			return m.os.Do(func() error { return rename(part, to) })
		}
	}
}

func addTo(path string, at int64, b []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, at)
	return errors.Join(err, f.Sync(), f.Close())
}

// skipped is all that the history of a timeline has whose number a promotion must not use. It leads nowhere: a standby takes it for no timeline of its own.
const skipped = "# not a timeline of this server: its number is in use elsewhere\n"

// Skip keeps the next promotion from numbers of timelines, in order. Standbys that follow it ask for the histories of all.
func (m *Manager) Skip(timelines []fsm.Timeline) error {
	for _, tl := range timelines {
		path := filepath.Join(m.cfg.DataDir, walDir, pgconf.HistoryName(tl))
		if m.exists(path) {
			continue
		}
		if err := m.replace(path, []byte(skipped), 0o600); err != nil {
			return fmt.Errorf("keep timeline %d from being used twice: %w", tl, err)
		}
	}
	return nil
}

// unskip removes what Skip left where no promotion came: a server that starts looks for the newest timeline, and finds that it does not lead to its own.
func (m *Manager) unskip() error {
	dir := filepath.Join(m.cfg.DataDir, walDir)
	entries, err := m.os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(entries) { // by name, so by number
		if _, ok := pgconf.ParseHistoryName(e.Name()); !ok {
			continue
		}
		path := filepath.Join(dir, e.Name())
		b, err := m.os.ReadFile(path, mostConf)
		if err != nil || string(b) != skipped {
			return err
		}
		if err := m.os.Do(func() error { return os.Remove(path) }); err != nil {
			return err
		}
	}
	return nil
}
