package rebuild

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
)

// Staging tracks the clone or restored backup that is being built next to the data directory. Only one may be under
// construction at a time.
type Staging struct {
	Host  *host.Host
	State *host.StateStore
	WAL   *pgwal.Dir
	Data  *datadir.Dir
	Files *settings.Files

	mu        sync.Mutex                     // held while a copy is built
	replaying atomic.Pointer[unpackedBackup] // the backup that is fetching archived WAL, or nil
}

// ResolveInCopy resolves path against the directory of the backup that is being recovered, for a restore or a clone. It
// returns an error if the path is outside that directory.
func (s *Staging) ResolveInCopy(path string) (string, error) {
	if u := s.replaying.Load(); u != nil {
		return pgwal.ResolveWithin(u.layout.Dir, path)
	}
	dir, err := s.Data.RestoreDir()
	if err != nil {
		return "", err
	}
	return pgwal.ResolveWithin(dir, path)
}

// SegmentSize returns the size of a WAL segment in bytes.
func (s *Staging) SegmentSize(ctx context.Context) (uint64, error) {
	c, err := s.Host.ControlData(ctx)
	// If the data directory is lost, read pg_control of the backup that is being restored.
	if copyDir, perr := s.ResolveInCopy("."); err != nil && perr == nil && s.Host.Exists(copyDir) {
		c, err = s.Host.ControlDataOf(ctx, copyDir)
	}
	return c.SegmentSize, err
}

// IsCloneReplaying reports whether a clone from a backup is replaying archived WAL. There may be no data directory
// meanwhile.
func (s *Staging) IsCloneReplaying() bool {
	_, ok := s.ClonePosition()
	return ok
}

// ClonePosition returns the start of the WAL segment that a clone from a backup is replaying. ok is false if no such
// clone is replaying WAL.
func (s *Staging) ClonePosition() (segmentStart fsm.LSN, ok bool) {
	if u := s.replaying.Load(); u != nil && strings.HasSuffix(u.layout.Dir, datadir.CloneSuffix) {
		return fsm.LSN(u.fetched.Load()), true
	}
	return 0, false
}

// unpackedBackup is a backup that has been extracted next to the data directory in order to replay archived WAL. Each
// of its tablespaces gets a new directory, including tablespaces that the WAL creates or drops.
type unpackedBackup struct {
	staging            *Staging
	layout             datadir.Layout
	isFromOtherCluster bool          // see RestoreSpec.IsFromOtherCluster
	fetched            atomic.Uint64 // the start LSN of the last fetched segment
	scanning           atomic.Bool   // the segments are fetched for planRecovery, not for PostgreSQL
	prefetcher         *prefetcher

	mu             sync.Mutex
	tablespaceDirs map[string]string // by OID
	size           uint64            // of a WAL segment; 0 if RestoreSpec.Tablespaces is nil
	filter         pgformat.TablespaceFilter
	created        []pgformat.CreatedTablespace
	failed         error // why a segment was withheld from the copy
}

func (s *Staging) newUnpackedBackup(l datadir.Layout) *unpackedBackup {
	dir := filepath.Join(l.Dir, host.WALDirName, "matriarch_prefetch")
	return &unpackedBackup{
		staging: s, layout: l, tablespaceDirs: map[string]string{},
		prefetcher: &prefetcher{host: s.Host, dir: dir, downloads: map[string]*download{}},
	}
}

// unpack extracts the backup. It then checks that the links for pg_wal and the tablespaces point to the new
// directories, and not to the files of another server.
func (u *unpackedBackup) unpack(ctx context.Context, p RestoreSpec) error {
	s, l := u.staging, u.layout
	u.isFromOtherCluster = p.IsFromOtherCluster
	for oid, location := range p.Tablespaces {
		if err := u.makeTablespaceDir(oid, location); err != nil {
			return err
		}
	}
	if err := p.Unpack(ctx, l.Dir, l.WAL, u.tablespaceDirs); err != nil {
		return err
	}
	if err := s.Host.UseVersion(s.Host.ReadMajorVersion(l.Dir)); err != nil || p.Tablespaces == nil {
		return err
	}
	parts, err := s.Data.ListExternalDirs(l.Dir)
	if err != nil {
		return err
	}
	for _, x := range parts {
		if x.Dir != l.WAL && x.Dir != u.tablespaceDirs[filepath.Base(x.Link)] {
			return message.Errorf("the backup tool has linked %s to %s, which another server may use:"+
				"\nHINT: fix how it lists and restores tablespaces", x.Link, x.Dir)
		}
	}
	for oid, dir := range u.tablespaceDirs {
		if !s.Data.ContainsDir(parts, dir) {
			return message.Errorf("the backup tool has not linked pg_tblspc/%s to %s:"+
				"\nHINT: fix how it restores tablespaces", oid,
				dir)
		}
	}
	c, err := s.Host.ControlDataOf(ctx, l.Dir)
	if err != nil {
		return err
	}
	u.size = c.SegmentSize
	// With tablespace_map PostgreSQL would link the original locations again.
	return errors.Join(s.Host.RemoveFile(filepath.Join(l.Dir, "tablespace_map")), u.eachSegment(u.redirectTablespaces))
}

// makeTablespaceDir creates the new local directory for a tablespace, given its OID and its original location.
func (u *unpackedBackup) makeTablespaceDir(oid, location string) error {
	s := u.staging
	dir, err := s.Data.PlanTablespaceDir(u.layout, oid, location)
	if err != nil {
		return err
	}
	if place := datadir.ConfiguredLocation(location); u.isFromOtherCluster && u.layout.MappedLocation(place) == "" &&
		u.isLocationUsed(place) {
		return message.Errorf("cannot restore tablespace %s:"+
			"\nDETAIL: %s contains the files of another server:"+
			"\nHINT: choose another directory with --tablespace-map %[2]s=DIRECTORY", oid, place)
	}
	err = s.State.Update(func(rec *host.LocalState) error {
		if !slices.Contains(rec.IncompleteDirs, dir) {
			rec.IncompleteDirs = append(rec.IncompleteDirs, dir)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := s.Host.Account.Do(func() error { return os.MkdirAll(dir, 0o700) }); err != nil {
		return message.Errorf("could not create a directory for tablespace %s: %w:"+
			"\nHINT: create %s with owner %s, or choose another location in postgresql.tablespace_map",
			oid, err, filepath.Dir(dir), s.Host.Account.Name)
	}
	u.tablespaceDirs[oid] = dir
	return nil
}

// isLocationUsed reports whether a directory already holds tablespace files of another data directory.
func (u *unpackedBackup) isLocationUsed(location string) bool {
	entries, _ := u.staging.Host.Account.ReadDir(location) // A missing directory is unused.
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return strings.HasPrefix(e.Name(), "PG_") || datadir.IsManagedDir(e.Name()) &&
			!strings.HasSuffix(e.Name(), u.layout.Stamp)
	})
}

// replay calls the function run, which must start PostgreSQL on the unpacked backup, stop it, and return the LSN at
// which recovery ended. While run executes, that server may fetch archived WAL. CREATE TABLESPACE records in the
// fetched WAL are turned into no-ops, so that they cannot touch another server's directories. Afterwards replay
// restores these records, and removes unused tablespace directories.
func (u *unpackedBackup) replay(run func() (end fsm.LSN, err error)) error {
	u.staging.replaying.Store(u)
	end, err := run()
	u.staging.replaying.Store(nil)
	closeErr := u.prefetcher.close()
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.failed != nil:
		return u.failed
	case err != nil || u.size == 0:
		return err
	}
	return errors.Join(closeErr, u.eachSegment(u.unhideRecords), u.removeUnusedTablespaces(end))
}

// RedirectTablespaces edits a fetched WAL segment at path. It turns the segment's CREATE TABLESPACE records into
// no-ops, and creates those tablespaces in new directories instead. Otherwise replay would write to the original
// locations, which another server may be using. The caller must call it for each segment before a recovering backup
// replays the segment, and must abort the recovery after an error.
func (s *Staging) RedirectTablespaces(segmentStart fsm.LSN, path string) error {
	u := s.replaying.Load()
	if u == nil {
		return errors.New("no restore is in progress on this node")
	}
	if u.scanning.Load() {
		u.fetched.CompareAndSwap(0, uint64(segmentStart)) // The replay will begin with the first segment.
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.failed == nil {
		u.failed = u.redirectTablespaces(segmentStart, path)
	}
	u.fetched.Store(uint64(segmentStart))
	return u.failed
}

func (u *unpackedBackup) redirectTablespaces(start fsm.LSN, path string) error {
	b, err := u.staging.Host.Account.ReadFile(path, pgwal.MaxSegmentSize)
	if err != nil {
		return err
	}
	found, changed, err := u.filter.Hide(start, b)
	if err != nil {
		return err
	}
	for _, t := range found {
		// PostgreSQL reads some segments twice, and a backup may have a tablespace that was created while it ran.
		if slices.Contains(u.created, t) || u.staging.Host.Exists(u.tablespaceLink(t)) {
			continue
		}
		if err := u.createTablespace(t); err != nil {
			return err
		}
		u.created = append(u.created, t)
	}
	if !changed {
		return nil
	}
	return u.staging.Host.ReplaceFile(path, b)
}

func (u *unpackedBackup) tablespaceLink(t pgformat.CreatedTablespace) string {
	return filepath.Join(u.layout.Dir, "pg_tblspc", strconv.FormatUint(uint64(t.OID), 10))
}

// catalogVersionOffset is the offset of the catalog version in pg_control, which is the same in every version.
const catalogVersionOffset = 12

// createTablespace creates a tablespace as replaying its CREATE TABLESPACE record would, but in a new directory that
// belongs to the unpacked backup.
func (u *unpackedBackup) createTablespace(t pgformat.CreatedTablespace) error {
	s, link := u.staging, u.tablespaceLink(t)
	control, err := s.Host.ReadSmallFile(filepath.Join(u.layout.Dir, "global", "pg_control"))
	if err != nil || len(control) < catalogVersionOffset+4 {
		return errors.Join(errors.New("could not read the catalog version in pg_control"), err)
	}
	version := fmt.Sprintf("PG_%d_%d", s.Host.ReadMajorVersion(u.layout.Dir),
		binary.NativeEndian.Uint32(control[catalogVersionOffset:]))
	if oid := filepath.Base(link); t.Location != "" {
		if err := u.makeTablespaceDir(oid, t.Location); err != nil {
			return err
		}
		if err := s.Host.Account.Do(func() error { return os.Symlink(u.tablespaceDirs[oid], link) }); err != nil {
			return err
		}
	}
	return s.Host.Account.Do(func() error {
		return errors.Join(os.MkdirAll(filepath.Join(link, version), 0o700), durable.SyncDir(link+"/"),
			durable.SyncDir(link+"/.."), durable.SyncDir(filepath.Dir(link)))
	})
}

// unhideRecords restores the CREATE TABLESPACE records that were turned into no-ops in a WAL segment for the duration
// of replay. Standbys and the archive receive the segment later, and need the original records.
func (u *unpackedBackup) unhideRecords(start fsm.LSN, path string) error {
	if !u.filter.HasChangesIn(start, start+fsm.LSN(u.size)) {
		return nil
	}
	b, err := u.staging.Host.Account.ReadFile(path, pgwal.MaxSegmentSize)
	if err != nil {
		return err
	}
	u.filter.Reveal(start, b)
	return u.staging.Host.ReplaceFile(path, b)
}

func (u *unpackedBackup) eachSegment(f func(start fsm.LSN, path string) error) error {
	dir := filepath.Join(u.layout.Dir, host.WALDirName)
	entries, err := u.staging.Host.Account.ReadDir(dir)
	if errutil.IgnoreNotExist(err) != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if _, start, ok := pgformat.ParseSegmentName(strings.TrimSuffix(e.Name(), ".partial"), u.size); ok &&
			u.staging.WAL.IsSegmentUsed(path, start) {
			if err := f(start, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeUnusedTablespaces removes the tablespaces that were created in advance for records at or after recoveryEnd. It
// also removes the directories of the tablespaces that replay has dropped.
func (u *unpackedBackup) removeUnusedTablespaces(recoveryEnd fsm.LSN) error {
	return u.staging.Host.Account.Do(func() (err error) {
		for _, t := range u.created {
			if t.At >= recoveryEnd {
				err = errors.Join(err, os.RemoveAll(u.tablespaceLink(t)))
			}
		}
		for oid, dir := range u.tablespaceDirs {
			_, statErr := os.Lstat(filepath.Join(u.layout.Dir, "pg_tblspc", oid))
			if errors.Is(statErr, fs.ErrNotExist) {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}
		return err
	})
}
