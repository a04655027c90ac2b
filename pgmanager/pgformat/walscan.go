package pgformat

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
)

// RecoveryTarget says where a recovery ends. The zero value means the end of the WAL.
type RecoveryTarget struct {
	Time time.Time // no transaction that committed later is replayed
	Name string    // of a restore point; if it is set, Time is ignored
}

// BackupState holds the metadata from a base backup's files that determines where recovery starts and what it needs.
type BackupState struct {
	Control ControlData
	Label   []byte   // the content of backup_label; nil for a copy of a stopped server
	Origins []uint16 // the IDs of the replication origins in the backup
}

// WALScan describes the WAL between a base backup and a recovery target.
type WALScan struct {
	// LastRecord is the start of the last record that recovery has to replay, and End is the end of that record.
	LastRecord, End fsm.LSN
	// ValidEnd is the end of the last valid record that was read, which may lie after End.
	ValidEnd fsm.LSN
	// LastTime is the latest timestamp up to LastRecord. It is zero if no record has a timestamp.
	LastTime time.Time
	// ReachedTarget is true if the WAL has the restore point, or a record from the target time or later.
	ReachedTarget bool
	// Consistent is true if the end of the backup lies at or before End.
	Consistent bool

	// Control is the backup's control data, with max_connections and similar limits raised to their highest values in
	// the WAL. Its TrackCommitTimestamp is the value at End.
	Control ControlData
	// Origins is the number of replication origins whose progress recovery may have to track.
	Origins int
	// CustomResourceManagers lists the IDs of the extensions' resource managers that wrote records.
	CustomResourceManagers []byte

	// catalogChanges has the transactions that have changed a shared catalog and have not ended at End. The value is
	// the first timestamp after the change. Key 0 stands for the latest in-place update without a transaction ID.
	catalogChanges map[uint32]time.Time
}

// inplaceWindow bounds the time between the in-place update by which DROP DATABASE invalidates a database and its
// deletion of the catalog row. Only a WAL flush lies between the two.
const inplaceWindow = time.Second

// CatalogChangeInProgress reports whether recovery would stop in the middle of a command such as DROP DATABASE, which
// deletes a row of a shared catalog. The argument xmax is the xmax of that row. If ok is true, the returned time is an
// earlier recovery target, at which the command had not yet started.
func (s WALScan) CatalogChangeInProgress(xmax uint32) (before time.Time, ok bool) {
	since := s.catalogChanges[xmax]
	if since.IsZero() || xmax == 0 && s.LastTime.Sub(since) > inplaceWindow {
		return before, false
	}
	return since.Add(-inplaceWindow).Truncate(time.Second), true
}

// ScanWAL reads the WAL from the start of a backup up to the recovery target, or up to the last valid record if the WAL
// ends earlier. The result says where recovery has to stop.
//
// If the target is a time, recovery stops after the last transaction record or restore point at or before that time,
// but never before the end of the backup. This is earlier than with PostgreSQL's recovery_target_time, which replays
// everything up to the next commit. That could include actions that cannot be rolled back, such as the removal of a
// database's files.
func ScanWAL(backup BackupState, target RecoveryTarget, read ReadWAL) (WALScan, error) {
	s := walScanner{
		Control: backup.Control, catalogChanges: map[uint32]time.Time{},
		origins: map[uint16]bool{}, commitTimestamps: backup.Control.TrackCommitTimestamp,
	}
	for _, id := range backup.Origins {
		s.origins[id] = true
	}
	start, err := s.readLabel(backup.Label)
	if err != nil {
		return WALScan{}, err
	}
	w := wal{segment: fsm.LSN(backup.Control.SegmentSize), read: read}
	w.page = w.pageSize(start - start%w.segment)
	if w.page == 0 {
		return s.WALScan, nil
	}
	for r := range w.records(start) {
		s.ValidEnd = r.end
		if !s.addRecord(r, target) {
			break
		}
	}
	s.Origins = len(s.origins)
	return s.WALScan, nil
}

// walScanner holds the state of ScanWAL that is not part of the result.
type walScanner struct {
	WALScan

	backupStart      fsm.LSN // identifies the record that ends the backup; 0 if the control file has the end
	origins          map[uint16]bool
	commitTimestamps bool // track_commit_timestamp at the record that was read last
}

// readLabel returns the position at which recovery starts.
func (s *walScanner) readLabel(label []byte) (fsm.LSN, error) {
	if label == nil {
		return s.Control.Redo, nil
	}
	_, rest, _ := strings.Cut(string(label), "START WAL LOCATION: ")
	location, _, _ := strings.Cut(rest, " ")
	start, err := fsm.ParseLSN(location)
	if err != nil {
		return 0, fmt.Errorf("backup_label has no valid START WAL LOCATION: %w", err)
	}
	if !strings.Contains(rest, "\nBACKUP FROM: standby\n") {
		s.backupStart = start
	}
	return start, nil
}

// addRecord processes the next record, and reports whether the scan has to continue.
func (s *walScanner) addRecord(r walRecord, target RecoveryTarget) bool {
	at, hasTime := r.timestamp()
	byTime := target.Name == "" && !target.Time.IsZero()
	if byTime && hasTime && !at.Before(target.Time) {
		s.ReachedTarget = true
		if at.After(target.Time) {
			if r.is(rmTransaction, xactCommit, xactCommitPrepared) {
				return false
			}
			s.addRequirements(r) // A commit with an earlier time may still follow.
			return true
		}
	}
	s.addRequirements(r)
	s.trackCatalogChanges(r, at)
	if at.After(s.LastTime) {
		s.LastTime = at
	}
	endsBackup := !s.Consistent && s.endsBackup(r)
	if !byTime || hasTime || endsBackup {
		s.LastRecord = r.start
		s.End = r.end
		s.Consistent = s.Consistent || endsBackup
		s.Control.TrackCommitTimestamp = s.commitTimestamps
	}
	if target.Name != "" && r.restorePointName() == target.Name {
		s.ReachedTarget = true
		return false
	}
	return true
}

// endsBackup reports whether the data is consistent once the record has been replayed.
func (s *walScanner) endsBackup(r walRecord) bool {
	if s.backupStart == 0 {
		return r.end >= s.Control.MinRecoveryEnd
	}
	if !r.is(rmXLOG, xlogBackupEnd) {
		return false
	}
	data, _ := r.mainData()
	return fsm.LSN(binary.NativeEndian.Uint64(data[:])) == s.backupStart
}

// addRequirements records what a server needs to replay the record: limits such as max_connections, replication origins
// and custom resource managers.
func (s *walScanner) addRequirements(r walRecord) {
	switch id := r.resourceManager(); {
	case id >= rmFirstCustom && !slices.Contains(s.CustomResourceManagers, id):
		s.CustomResourceManagers = append(s.CustomResourceManagers, id)
	case r.is(rmXLOG, xlogParameterChange):
		data, _ := r.mainData()
		c := &s.Control
		for i, limit := range []*int{ // in the order of xl_parameter_change
			&c.MaxConnections, &c.MaxWorkerProcesses, &c.MaxWALSenders, &c.MaxPreparedXacts, &c.MaxLocksPerXact,
		} {
			*limit = max(*limit, int(binary.NativeEndian.Uint32(data[4*i:])))
		}
		const trackCommitTimestampAt = 25
		s.commitTimestamps = data[trackCommitTimestampAt] != 0
	case r.is(rmOrigin, originSet):
		data, _ := r.mainData()
		s.origins[binary.NativeEndian.Uint16(data[8:])] = true // xl_replorigin_set.node_id
	case id == rmTransaction:
		if _, origin := r.mainData(); origin != 0 {
			s.origins[origin] = true
		}
	}
}

// trackCatalogChanges records which open transactions have changed a shared catalog. The argument at is the record's
// timestamp, or zero if it has none.
func (s *walScanner) trackCatalogChanges(r walRecord, at time.Time) {
	switch {
	case r.is(rmXLOG, xlogShutdown, xlogEndOfRecovery): // No transaction survives a restart or a promotion.
		clear(s.catalogChanges)
	case r.changesSharedCatalog():
		if _, known := s.catalogChanges[r.xid()]; !known || r.xid() == 0 {
			s.catalogChanges[r.xid()] = time.Time{}
		}
	case !at.IsZero() && len(s.catalogChanges) > 0:
		if r.resourceManager() == rmTransaction && r.xid() != 0 {
			delete(s.catalogChanges, r.xid())
		}
		for xid, since := range s.catalogChanges {
			if since.IsZero() {
				s.catalogChanges[xid] = at
			}
		}
	}
}

// ParseOriginCheckpoint returns the IDs of the replication origins in the file pg_logical/replorigin_checkpoint, which
// consists of a magic number, one ReplicationStateOnDisk for each origin, and a checksum.
func ParseOriginCheckpoint(file []byte) (ids []uint16) {
	const magicSize, entrySize = 4, 16
	for at := magicSize; at+entrySize <= len(file); at += entrySize {
		ids = append(ids, binary.NativeEndian.Uint16(file[at:]))
	}
	return ids
}
