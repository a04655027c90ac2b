package pgformat

import (
	"encoding/binary"
	"hash/crc32"

	"matriarch/fsm"
)

// ReadWAL fills the buffer with the WAL that begins at an LSN, and reports whether all those bytes exist. Callers never
// read across the end of a segment.
type ReadWAL func(at fsm.LSN, b []byte) bool

// WALEnd returns the end of the last complete WAL record on disk, as recovery will find it. The argument replayed is an
// LSN that replay has reached. The search is fast even if that LSN is far behind, because it reads only the headers of
// the segments in between.
func WALEnd(replayed fsm.LSN, segSize uint64, read ReadWAL) fsm.LSN {
	w := wal{segment: fsm.LSN(segSize), read: read}
	last := replayed - replayed%w.segment
	for w.isSegmentUsed(last + w.segment) {
		last += w.segment
	}
	w.page = w.pageSize(last)
	if w.page == 0 {
		w.page = w.pageSize(last - w.segment)
		if w.page == 0 {
			return replayed
		}
	}
	// The scan must begin at a record that is known to be current. The last segment may be recycled and still hold old
	// records, which only a wrong xl_prev reveals.
	for whole := last - w.segment; whole > replayed; whole -= w.segment {
		if first, ok := w.firstRecord(whole); ok {
			return w.walk(first)
		}
	}
	if passed, ok := w.findReplayedRecord(replayed); ok {
		if end := w.walk(passed); end >= replayed { // Damage to records that are already replayed does no harm.
			return end
		}
	}
	return max(w.walk(replayed), replayed)
}

// RecordEnd returns the end of the WAL record that begins at start. ok is false if no valid record begins there.
func RecordEnd(start fsm.LSN, segSize uint64, read ReadWAL) (end fsm.LSN, ok bool) {
	w := wal{segment: fsm.LSN(segSize), read: read}
	w.page = w.pageSize(start - start%w.segment)
	if w.page == 0 {
		return 0, false
	}
	_, end, ok = w.record(start, 0)
	return end, ok
}

// IntactEnd returns the end of the unbroken sequence of records with which a segment begins. It returns the segment's
// start if there is no such record.
func IntactEnd(start fsm.LSN, segSize uint64, read ReadWAL) fsm.LSN {
	w, first, ok := openSegment(start, segSize, read)
	if !ok {
		return start
	}
	return w.walk(first)
}

// openSegment reads the page size from a segment's header, and finds the first record that begins in the segment.
func openSegment(start fsm.LSN, segSize uint64, read ReadWAL) (w wal, first fsm.LSN, ok bool) {
	w = wal{segment: fsm.LSN(segSize), read: read}
	w.page = w.pageSize(start)
	if w.page == 0 {
		return w, 0, false
	}
	first, ok = w.firstRecord(start)
	return w, first, ok
}

// As in PostgreSQL's xlog_internal.h and xlogrecord.h, the same from version 9.5 on.
const (
	shortHeader = 24 // bytes in a page header
	longHeader  = 40 // bytes in the header of a segment's first page

	flagContinues   = 1 // the page begins with the rest of a record
	flagLong        = 2
	flagOverwritten = 8 // the previous record was never completed; a new record begins here

	recordHeader          = 24
	maxRecordSize         = 1 << 30
	checksummedHeaderSize = 20 // bytes of the header that its checksum covers
)

type wal struct {
	segment fsm.LSN
	page    fsm.LSN // size
	read    ReadWAL
	prefix  *[]byte // if not nil, receives the first bytes of each record that is read, up to its capacity
}

// isSegmentUsed reports whether the segment at the LSN start exists and holds current WAL, unlike a recycled file.
func (w wal) isSegmentUsed(start fsm.LSN) bool {
	var head [16]byte
	return w.read(start, head[:]) && SegmentUsed(head[:], start)
}

func (w wal) pageSize(start fsm.LSN) fsm.LSN {
	var head [longHeader]byte
	if !w.read(start, head[:]) {
		return 0
	}
	size := binary.NativeEndian.Uint32(head[36:])
	if size < 1<<10 || size > 1<<16 || size&(size-1) != 0 {
		return 0
	}
	return fsm.LSN(size)
}

// pageHeader holds the needed fields of a WAL page header (XLogPageHeaderData).
type pageHeader struct {
	flags    uint16
	timeline fsm.Timeline
	rest     uint32  // remaining bytes of a record that began on an earlier page
	size     fsm.LSN // of the header
}

func (w wal) readPageHeader(page fsm.LSN) (h pageHeader, ok bool) {
	var b [shortHeader]byte
	if !w.read(page, b[:]) || !SegmentUsed(b[:], page) {
		return h, false
	}
	h = pageHeader{
		flags: binary.NativeEndian.Uint16(b[2:]), rest: binary.NativeEndian.Uint32(b[16:]), size: shortHeader,
	}
	h.timeline = fsm.Timeline(binary.NativeEndian.Uint32(b[4:]))
	if h.flags&flagLong != 0 {
		h.size = longHeader
	}
	return h, true
}

// firstRecordOnPage returns the LSN of the first record that begins on a page, or 0 if none does. ok is false if the
// page is missing or invalid.
func (w wal) firstRecordOnPage(page fsm.LSN) (at fsm.LSN, ok bool) {
	h, ok := w.readPageHeader(page)
	if !ok {
		return 0, false
	}
	at = page + h.size
	if h.flags&flagContinues != 0 {
		at += aligned(fsm.LSN(h.rest))
	}
	if at >= page+w.page {
		at = 0
	}
	return at, true
}

// firstRecord finds the first record that begins in a segment.
func (w wal) firstRecord(start fsm.LSN) (fsm.LSN, bool) {
	for page := start; page < start+w.segment; page += w.page {
		if at, ok := w.firstRecordOnPage(page); !ok || at != 0 {
			return at, ok
		}
	}
	return 0, false
}

// findReplayedRecord returns the start of some WAL record that has already been replayed. It searches backwards from
// the replay position, which is the argument replayed, for at most the length of one segment.
func (w wal) findReplayedRecord(replayed fsm.LSN) (fsm.LSN, bool) {
	for page := (replayed - 1) / w.page * w.page; page+w.segment > replayed; page -= w.page {
		if at, ok := w.firstRecordOnPage(page); !ok || at != 0 && at < replayed {
			return at, ok
		}
	}
	return 0, false
}

// walk reads consecutive records from an LSN on, and returns the end of the last valid record.
func (w wal) walk(at fsm.LSN) fsm.LSN {
	var before fsm.LSN // where the record before begins; 0: not known
	for {
		start, end, ok := w.record(at, before)
		if !ok {
			return at
		}
		if start != 0 {
			before = start
		}
		at = end
	}
}

func aligned(n fsm.LSN) fsm.LSN { return (n + 7) &^ 7 }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// record reads the WAL record at an LSN, validates it as PostgreSQL does, and returns its start and end. prevStart is
// the expected xl_prev, or 0 if that is unknown. There are two special cases. If a crash cut the record off and
// PostgreSQL later overwrote its continuation, start is 0, and end is the LSN at which the WAL continues. If the record
// is invalid, ok is false, and end is the start of the page on which the validation failed.
func (w wal) record(at, prevStart fsm.LSN) (start, end fsm.LSN, ok bool) {
	page := at - at%w.page
	if at == page {
		h, ok := w.readPageHeader(at)
		if !ok || h.flags&flagContinues != 0 {
			return 0, page, false
		}
		at += h.size
	}
	start = at
	var first [4]byte
	if !w.read(at, first[:]) {
		return 0, page, false
	}
	left := fsm.LSN(binary.NativeEndian.Uint32(first[:]))
	if left < recordHeader || left > maxRecordSize {
		return 0, page, false
	}
	var header [recordHeader]byte
	got, sum := 0, uint32(0)
	buf := make([]byte, min(left, w.page))
	for {
		part := buf[:min(left, w.page-at%w.page)]
		if !w.read(at, part) {
			return 0, page, false
		}
		at, left = at+fsm.LSN(len(part)), left-fsm.LSN(len(part))
		if p := w.prefix; p != nil {
			*p = append(*p, part[:min(len(part), cap(*p)-len(*p))]...)
		}
		n := copy(header[got:], part)
		got += n
		if got == recordHeader && n > 0 && !linksTo(header, start, prevStart) {
			return 0, page, false
		}
		sum = crc32.Update(sum, castagnoli, part[n:])
		if left == 0 {
			break
		}
		page = at
		h, ok := w.readPageHeader(at)
		switch {
		case !ok:
			return 0, page, false
		case h.flags&flagOverwritten != 0:
			return 0, at, true
		case h.flags&flagContinues == 0 || fsm.LSN(h.rest) != left:
			return 0, page, false
		}
		at += h.size
	}
	if crc32.Update(sum, castagnoli, header[:checksummedHeaderSize]) !=
		binary.NativeEndian.Uint32(header[checksummedHeaderSize:]) {
		return 0, page, false
	}
	end = aligned(at)
	if header[17] == 0 && header[16]&0xF0 == 0x40 { // XLOG_SWITCH: the rest of the segment is empty
		end = (end + w.segment - 1) / w.segment * w.segment
	}
	return start, end, true
}

// linksTo reports whether a record's xl_prev equals prevStart. If prevStart is 0, any LSN before the record's start is
// accepted. This check detects leftover records in a recycled segment, which have valid checksums.
func linksTo(header [recordHeader]byte, start, prevStart fsm.LSN) bool {
	prev := fsm.LSN(binary.NativeEndian.Uint64(header[8:]))
	return prev == prevStart || prevStart == 0 && prev < start
}
