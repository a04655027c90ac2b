package pgmanager

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

const (
	// sharedSlotMark is a file in the directory of each logical slot that was created on a primary, or copied from one.
	// PostgreSQL removes it with the slot.
	sharedSlotMark = "matriarch_shared"
	// slotWALDir is the directory in pg_wal where fetched segments wait for their slot, safe from restartpoints.
	slotWALDir = "matriarch_slots"
)

// IsShared reports whether a logical slot was created on a primary, or copied from one.
func (s *Slots) IsShared(name string) bool {
	return s.host.Exists(s.host.DataPath("pg_replslot", name, sharedSlotMark))
}

// MarkShared records that a logical slot exists on this primary. A missing slot is not an error.
func (s *Slots) MarkShared(name string) error {
	return errutil.IgnoreNotExist(s.host.ReplaceFile(s.host.DataPath("pg_replslot", name, sharedSlotMark), nil))
}

// FetchWAL fetches the WAL from the position start on that the running standby has removed or never had. CopyLogical
// then has little left to fetch while the standby is stopped.
func (s *Slots) FetchWAL(ctx context.Context, primary host.Upstream, start fsm.LSN) error {
	c, err := s.sessions.ConnectTo(ctx, primary, host.Quiet)
	if err == nil {
		defer pgxutil.Close(c)
		err = s.fetchWAL(ctx, c, start)
	}
	return errutil.Wrap(err, "could not fetch the WAL of the logical slots from %s", primary.Address())
}

// CountFetchedSegments returns how many WAL segments this process has fetched for copies of slots.
func (s *Slots) CountFetchedSegments() int64 { return s.fetchedSegments.Load() }

// DiscardFetchedWAL removes the segments that no copy of a slot has needed after all.
func (s *Slots) DiscardFetchedWAL() error {
	if !s.host.Exists(s.host.WALPath(slotWALDir)) {
		return nil
	}
	return s.host.RemoveAll(s.host.WALPath(slotWALDir))
}

// fetchWAL fetches the missing segments between start and the last restartpoint into slotWALDir.
func (s *Slots) fetchWAL(ctx context.Context, c *pgx.Conn, start fsm.LSN) error {
	control, err := s.host.ControlData(ctx)
	if err != nil {
		return err
	}
	names, err := listRemoteFiles(ctx, c, "pg_wal")
	if err != nil {
		return err
	}
	for _, name := range names {
		_, first, isSegment := pgformat.ParseSegmentName(name, control.SegmentSize)
		end := first + fsm.LSN(control.SegmentSize)
		path := s.host.WALPath(slotWALDir, name)
		if !isSegment || end <= start || end > control.Redo || s.host.Exists(s.host.WALPath(name)) ||
			s.host.Exists(path) {
			continue
		}
		if err := s.host.MakeDir(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		if err := s.host.FetchWALFile(ctx, c, name, path); err != nil {
			return err
		}
		s.fetchedSegments.Add(1)
	}
	return nil
}

// installFetchedWAL moves the fetched segments into pg_wal. Like streamed ones, they count as archived.
func (s *Slots) installFetchedWAL() error {
	entries, err := s.host.Account.ReadDir(s.host.WALPath(slotWALDir))
	if err != nil {
		return errutil.IgnoreNotExist(err)
	}
	for _, e := range entries {
		if filepath.Ext(e.Name()) != "" { // The transfer was interrupted.
			continue
		}
		if err := s.host.ReplaceFile(s.host.WALPath("archive_status", e.Name()+".done"), nil); err != nil {
			return err
		}
		err := s.host.Account.Do(func() error {
			return host.RenameDurably(s.host.WALPath(slotWALDir, e.Name()), s.host.WALPath(e.Name()))
		})
		if err != nil {
			return err
		}
	}
	return s.DiscardFetchedWAL()
}

// CopyLogical copies logical slots from the primary into the data directory of the local standby, which must be
// stopped. Each slot comes with the WAL and the other files that its decoding needs. Slots that already exist locally
// are skipped. Both servers must have the same major version.
func (s *Slots) CopyLogical(ctx context.Context, primary host.Upstream, names []string) error {
	if err := s.host.Postmaster.RequireStopped(); err != nil {
		return fmt.Errorf("cannot copy replication slots: %w", err)
	}
	c, err := s.sessions.ConnectTo(ctx, primary)
	if err != nil {
		return fmt.Errorf("could not copy replication slots: %w", err)
	}
	defer pgxutil.Close(c)
	if err := s.copyRewriteMaps(ctx, c); err != nil {
		return fmt.Errorf("could not copy pg_logical/mappings from %s: %w", primary.Address(), err)
	}
	var errs []error
	for _, name := range names {
		if err := s.copySlot(ctx, c, name); err != nil {
			errs = append(errs,
				fmt.Errorf("could not copy replication slot %s from %s: %w", name, primary.Address(), err))
			continue
		}
		s.host.Log.Info("copied logical replication slot from the primary", "slot", name, "from", primary.Address())
	}
	return errors.Join(errs...)
}

// copyRewriteMaps copies the files with which decoding follows a catalog through VACUUM FULL. A standby keeps them only
// for the slots that it has.
func (s *Slots) copyRewriteMaps(ctx context.Context, c *pgx.Conn) error {
	const dir = "pg_logical/mappings"
	names, err := listRemoteFiles(ctx, c, dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		isMap := strings.HasPrefix(name, "map-") && name == filepath.Base(name)
		if !isMap || s.host.Exists(s.host.DataPath(dir, name)) {
			continue
		}
		if err := s.copyFileIfExists(ctx, c, dir+"/"+name); err != nil {
			return err
		}
	}
	return nil
}

func (s *Slots) copySlot(ctx context.Context, c *pgx.Conn, name string) error {
	if !filepath.IsLocal(name) || name != filepath.Base(name) {
		return errors.New("invalid replication slot name")
	}
	dir := s.host.DataPath("pg_replslot", name)
	if s.host.Exists(dir) {
		return nil
	}
	// The file may have an outdated confirmed_flush_lsn, from which the running standby then advances the copy.
	state, err := readRemoteFile(ctx, c, "pg_replslot/"+name+"/state")
	if err != nil {
		return err
	}
	restart, err := parseSlotRestartLSN(state, name)
	if err != nil {
		return err
	}
	if s.host.Tools().Version.Major() >= failoverSlotsSince {
		if err := markSyncedIfFailover(state); err != nil {
			return err
		}
	}
	// No snapshot is needed if no transaction was running when the slot was created.
	snapshot := fmt.Sprintf("pg_logical/snapshots/%X-%X.snap", uint32(restart>>32), uint32(restart))
	if err := s.copyFileIfExists(ctx, c, snapshot); err != nil {
		return err
	}
	if err := s.fetchWAL(ctx, c, restart); err != nil {
		return err
	}
	if err := s.installFetchedWAL(); err != nil {
		return err
	}
	tmp := dir + ".tmp" // PostgreSQL removes a leftover *.tmp slot directory when it starts.
	if err := s.host.RemoveAll(tmp); err != nil {
		return err
	}
	if err := s.host.MakeDir(tmp, 0o700); err != nil {
		return err
	}
	for file, content := range map[string][]byte{"state": state, sharedSlotMark: nil} {
		if err := s.host.ReplaceFile(filepath.Join(tmp, file), content); err != nil {
			return err
		}
	}
	return s.host.Account.Do(func() error { return host.RenameDurably(tmp, dir) })
}

func (s *Slots) copyFileIfExists(ctx context.Context, c *pgx.Conn, path string) error {
	content, err := readRemoteFile(ctx, c, path)
	if err != nil {
		return errutil.IgnoreNotExist(err)
	}
	return s.host.ReplaceFile(s.host.DataPath(path), content)
}

// listRemoteFiles returns the names in a directory of another server's data directory.
func listRemoteFiles(ctx context.Context, c *pgx.Conn, dir string) ([]string, error) {
	rows, _ := c.Query(ctx, "SELECT pg_ls_dir($1)", dir)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// readRemoteFile reads a file of another server's data directory.
func readRemoteFile(ctx context.Context, c *pgx.Conn, path string) (b []byte, err error) {
	err = c.QueryRow(ctx, "SELECT pg_read_binary_file($1, 0, (pg_stat_file($1, true)).size, true)", path).Scan(&b)
	if err == nil && b == nil {
		err = fmt.Errorf("%s: %w", path, fs.ErrNotExist)
	}
	return b, err
}

// These offsets in a slot's state file are the same from PostgreSQL 14 to 18.
const (
	slotChecksumOffset = 4
	slotVersionOffset  = 8 // The checksum covers the file from here on.
	slotNameOffset     = 16
	slotRestartOffset  = 96
)

// These describe the state file of PostgreSQL 17 and 18.
const (
	slotFileVersion    = 5
	slotFileSize       = 200
	slotSyncedOffset   = 193
	slotFailoverOffset = 194
)

// parseSlotRestartLSN returns the restart_lsn in the contents of a slot's state file, after checking the slot's name.
func parseSlotRestartLSN(state []byte, name string) (fsm.LSN, error) {
	if len(state) < slotRestartOffset+8 {
		return 0, fmt.Errorf("the slot's state file is truncated (size: %d)", len(state))
	}
	got, _, _ := bytes.Cut(state[slotNameOffset:slotNameOffset+pgformat.MaxName+1], []byte{0})
	if string(got) != name {
		return 0, fmt.Errorf("the state file belongs to another slot, %q", got)
	}
	return fsm.LSN(binary.NativeEndian.Uint64(state[slotRestartOffset:])), nil
}

// markSyncedIfFailover marks the state file of a failover slot as a synchronized copy, so that PostgreSQL keeps the
// copy up to date. Any other slot of that name would stop the synchronization of all slots.
func markSyncedIfFailover(state []byte) error {
	version := binary.NativeEndian.Uint32(state[slotVersionOffset:])
	if version != slotFileVersion || len(state) != slotFileSize {
		return fmt.Errorf("the slot's state file has an unknown format (version: %d, size: %d)", version, len(state))
	}
	state[slotSyncedOffset] = state[slotFailoverOffset]
	checksum := crc32.Checksum(state[slotVersionOffset:], crc32.MakeTable(crc32.Castagnoli))
	binary.NativeEndian.PutUint32(state[slotChecksumOffset:], checksum)
	return nil
}
