package pgformat

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"matriarch/fsm"
)

// CreatedTablespace describes the WAL record of a CREATE TABLESPACE command.
type CreatedTablespace struct {
	At       fsm.LSN // a position inside the record
	OID      uint32
	Location string // empty: inside pg_tblspc
}

// TablespaceFilter rewrites WAL segments so that a recovering server skips CREATE TABLESPACE records. Such a record has
// an absolute path that PostgreSQL cannot remap, so a restored server on the same host would write into the original
// server's tablespace. The zero value is ready for use.
type TablespaceFilter struct {
	partialRecords map[fsm.LSN][]byte  // by a segment's start LSN, the first bytes of the record that continues into it
	hidden         map[fsm.LSN][8]byte // by LSN, the header bytes that Hide has written
}

// As in PostgreSQL's rmgrlist.h, pg_control.h and xlogrecord.h.
const (
	// kindAt is the offset in a record's header of xl_info, xl_rmid, padding and xl_crc. Records are aligned, so these
	// 8 bytes lie on one page.
	kindAt       = 16
	rmTablespace = 5
	infoNoop     = 0x20

	idTopXid, idOrigin, idLongData, idShortData = 252, 253, 254, 255

	maxTablespaceRecord = 2048 // bytes of a record with the longest path
)

// Hide turns the CREATE TABLESPACE records of a WAL segment into no-op records, in place. start is the segment's first
// LSN. It returns the records that end in this segment, and whether it modified the segment. A record that begins in
// the previous segment is found only if Hide has processed that segment.
func (f *TablespaceFilter) Hide(start fsm.LSN, segment []byte) (found []CreatedTablespace, changed bool, err error) {
	if f.partialRecords == nil {
		f.partialRecords, f.hidden = map[fsm.LSN][]byte{}, map[fsm.LSN][8]byte{}
	}
	end := start + fsm.LSN(len(segment))
	w := wal{read: func(at fsm.LSN, b []byte) bool { return at < end && copy(b, segment[at-start:]) == len(b) }}
	w.page = w.pageSize(start)
	if w.page == 0 || fsm.LSN(len(segment))%w.page != 0 {
		return nil, false, fmt.Errorf("the WAL segment at %s has an invalid header or size", start)
	}
	// the bytes read so far; empty for a record that is too long to matter
	record := slices.Clone(f.partialRecords[start])
	for page := start; page < end; page += w.page {
		h, ok := w.readPageHeader(page)
		if !ok {
			return found, changed, nil
		}
		var left fsm.LSN
		if h.flags&flagContinues != 0 {
			left = fsm.LSN(h.rest)
		}
		for at := page + h.size; at < page+w.page; {
			wanted := len(record) > 0
			if left == 0 {
				left, record = fsm.LSN(binary.NativeEndian.Uint32(segment[at-start:])), record[:0]
				wanted = left <= maxTablespaceRecord
				if left < recordHeader {
					return found, changed, nil
				}
			}
			n, had := min(left, page+w.page-at), len(record)
			if wanted {
				record = append(record, segment[at-start:][:n]...)
			}
			if had <= kindAt && createsTablespace(record) {
				kind := at + fsm.LSN(kindAt-had)
				toggleNoop(segment[kind-start:])
				f.hidden[kind], changed = [8]byte(segment[kind-start:]), true
			}
			left -= n
			if left == 0 && createsTablespace(record) {
				t, ok := parseTablespace(record[recordHeader:])
				t.At = at
				if !ok {
					return nil, changed, fmt.Errorf("the CREATE TABLESPACE record at %s has an unknown format", at)
				}
				found = append(found, t)
			}
			at += aligned(n)
		}
	}
	if len(record) < recordHeader || createsTablespace(record) {
		f.partialRecords[end] = record
	}
	return found, changed, nil
}

// HasChangesIn reports whether Hide has modified a record in the LSN range [start, end).
func (f *TablespaceFilter) HasChangesIn(start, end fsm.LSN) bool {
	for at := range f.hidden {
		if start <= at && at < end {
			return true
		}
	}
	return false
}

// Reveal restores, in place, the CREATE TABLESPACE records that Hide turned into no-ops in a WAL segment. A promotion
// copies the current segment to the new timeline, and Reveal works on that copy too.
func (f *TablespaceFilter) Reveal(start fsm.LSN, segment []byte) {
	for at, kind := range f.hidden {
		if start <= at && at < start+fsm.LSN(len(segment)) && bytes.HasPrefix(segment[at-start:], kind[:]) {
			toggleNoop(segment[at-start:])
		}
	}
}

func createsTablespace(record []byte) bool {
	return len(record) >= recordHeader && record[kindAt]&0xF0 == 0 && record[kindAt+1] == rmTablespace
}

// toggleNoop turns a CREATE TABLESPACE record into a no-op record, or back, and adjusts the record's CRC. The argument
// is the record's header from the field xl_info on. The rest of the record is not needed: a CRC is linear, so the
// change of the CRC follows from the changed bytes alone. If the CRC was wrong before, it is still wrong afterwards.
func toggleNoop(kind []byte) {
	sum := binary.NativeEndian.Uint32(kind[4:]) ^ crc32.Checksum(kind[:4], castagnoli)
	kind[0] ^= infoNoop
	kind[1] ^= rmTablespace
	binary.NativeEndian.PutUint32(kind[4:], sum^crc32.Checksum(kind[:4], castagnoli))
}

func parseTablespace(b []byte) (t CreatedTablespace, ok bool) {
	sizes := map[byte]int{idTopXid: 5, idOrigin: 3, idLongData: 5, idShortData: 2}
	for data := false; !data; {
		if len(b) == 0 || sizes[b[0]] == 0 || len(b) < sizes[b[0]]+4 {
			return t, false
		}
		data, b = b[0] >= idLongData, b[sizes[b[0]]:]
	}
	path, _, ok := bytes.Cut(b[4:], []byte{0})
	return CreatedTablespace{OID: binary.NativeEndian.Uint32(b), Location: string(path)}, ok
}
