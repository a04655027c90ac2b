package pgformat

import (
	"bytes"
	"encoding/binary"
	"iter"
	"time"

	"matriarch/fsm"
)

// Resource managers and their record types, as in PostgreSQL's rmgrlist.h, pg_control.h, xact.h, heapam_xlog.h and
// origin.h. They are the same in all supported versions.
const (
	rmXLOG, rmTransaction, rmHeap, rmOrigin = 0, 1, 10, 19
	rmLogicalMessage, rmFirstCustom         = 21, 128

	xlogShutdown, xlogBackupEnd, xlogParameterChange = 0x00, 0x50, 0x60
	xlogRestorePoint, xlogEndOfRecovery              = 0x70, 0x90

	xactCommit, xactPrepare, xactAbort    = 0x00, 0x10, 0x20
	xactCommitPrepared, xactAbortPrepared = 0x30, 0x40
	xactAssignment                        = 0x50

	heapDelete, heapUpdate, heapHotUpdate, heapInplace = 0x10, 0x20, 0x40, 0x70

	originSet = 0x00
)

// recordPrefix is how many bytes of each record are kept. That is enough for the name of a restore point.
const recordPrefix = 128

// walRecord is a WAL record with a valid checksum.
type walRecord struct {
	start, end fsm.LSN
	prefix     []byte // the first recordPrefix bytes, valid until the next record is read
}

// records iterates over the valid WAL records, beginning with the record at the given LSN.
func (w wal) records(at fsm.LSN) iter.Seq[walRecord] {
	return func(yield func(walRecord) bool) {
		w.prefix = new(make([]byte, 0, recordPrefix))
		var previous fsm.LSN
		for {
			*w.prefix = (*w.prefix)[:0]
			start, end, ok := w.record(at, previous)
			if !ok {
				return
			}
			at = end
			if start == 0 { // A crash cut this record off, and PostgreSQL skips it.
				continue
			}
			previous = start
			if !yield(walRecord{start, end, *w.prefix}) {
				return
			}
		}
	}
}

func (r walRecord) xid() uint32 { return binary.NativeEndian.Uint32(r.prefix[4:]) }

func (r walRecord) resourceManager() byte { return r.prefix[kindAt+1] }

// is reports whether the record belongs to a resource manager and has one of the given types.
func (r walRecord) is(resourceManager byte, types ...byte) bool {
	mask := byte(0xF0)
	if resourceManager == rmTransaction || resourceManager == rmHeap { // These use the highest bit as a flag.
		mask = 0x70
	}
	return r.resourceManager() == resourceManager && bytes.IndexByte(types, r.prefix[kindAt]&mask) >= 0
}

// mainData returns the first bytes of the main data of a record without block references, padded with zeros, and the
// record's replication origin (0 if it has none).
func (r walRecord) mainData() (data [recordPrefix]byte, origin uint16) {
	var padded [2 * recordPrefix]byte
	copy(padded[:], r.prefix[recordHeader:])
	b := padded[:]
	if b[0] == idOrigin {
		origin, b = binary.NativeEndian.Uint16(b[1:]), b[3:]
	}
	if b[0] == idTopXid {
		b = b[5:]
	}
	switch b[0] {
	case idShortData:
		copy(data[:], b[2:])
	case idLongData:
		copy(data[:], b[5:])
	}
	return data, origin
}

// postgresEpoch is 2000-01-01 00:00 UTC in microseconds since the Unix epoch.
const postgresEpoch = 946_684_800_000_000

// timestamp returns the time in a record that commits, aborts or prepares a transaction, or in a restore point.
func (r walRecord) timestamp() (at time.Time, ok bool) {
	offset := 0
	switch {
	case r.is(rmTransaction, xactPrepare):
		offset = 16 // xl_xact_prepare.prepared_at
	case r.is(rmTransaction, xactCommit, xactAbort, xactCommitPrepared, xactAbortPrepared):
	case r.is(rmXLOG, xlogRestorePoint):
	default:
		return at, false
	}
	data, _ := r.mainData()
	return time.UnixMicro(postgresEpoch + int64(binary.NativeEndian.Uint64(data[offset:]))).UTC(), true
}

// restorePointName returns the name in a restore point record, and "" for any other record.
func (r walRecord) restorePointName() string {
	if !r.is(rmXLOG, xlogRestorePoint) {
		return ""
	}
	data, _ := r.mainData()
	name, _, _ := bytes.Cut(data[8:], []byte{0})
	return string(name)
}

// sharedRelation is how the block reference of a shared catalog begins: tablespace pg_global, and no database.
var sharedRelation = binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, 1664), 0)

// changesSharedCatalog reports whether the record updates or deletes a row of a shared catalog, such as pg_database.
func (r walRecord) changesSharedCatalog() bool {
	const longestBlockHeader = 11 // The length depends on whether the record has a full-page image.
	end := min(len(r.prefix), recordHeader+longestBlockHeader+len(sharedRelation))
	return r.is(rmHeap, heapDelete, heapUpdate, heapHotUpdate, heapInplace) &&
		bytes.Contains(r.prefix[recordHeader:end], sharedRelation)
}

// LastTimestamp returns the latest time in the transaction records and restore points that lie completely within one
// WAL segment. The result is zero if there is no such record. start is the position of the segment's first byte.
func LastTimestamp(start fsm.LSN, segmentSize uint64, read ReadWAL) (last time.Time) {
	end := start + fsm.LSN(segmentSize)
	w, first, ok := openSegment(start, segmentSize, func(at fsm.LSN, b []byte) bool { return at < end && read(at, b) })
	if !ok {
		return last
	}
	for r := range w.records(first) {
		if at, ok := r.timestamp(); ok && at.After(last) {
			last = at
		}
	}
	return last
}
