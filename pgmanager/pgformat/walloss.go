package pgformat

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"matriarch/fsm"
)

// WALScanner examines the WAL around the end of the last complete record. It finds a partial record, valid records
// behind a gap, and the last commit.
type WALScanner struct {
	wal
	end fsm.LSN
}

// NewWALScanner returns a scanner for WAL whose last complete record ends at end. segSize is in bytes.
func NewWALScanner(end fsm.LSN, segSize uint64, read ReadWAL) WALScanner {
	const defaultPageSize = 8192
	w := wal{segment: fsm.LSN(segSize), read: read}
	w.page = w.pageSize((end - 1) / w.segment * w.segment)
	if w.page == 0 {
		w.page = defaultPageSize
	}
	return WALScanner{w, end}
}

// FindExtent looks for an incomplete record after the last complete WAL record. If there is one, the result's field
// Partial is the LSN up to which that record exists. The field Expected is left for the caller to set.
func (s WALScanner) FindExtent() fsm.WALExtent {
	extent := fsm.WALExtent{PageSize: s.page}
	if _, failedPage, ok := s.record(s.end, 0); !ok && failedPage > s.end {
		extent.Partial = failedPage
	}
	return extent
}

// FindRecordsBehindGap searches the LSN range [from, to) for valid records. The range lies beyond the point at which
// the WAL stops being readable, so such records show that WAL in between was lost. It returns the end of the first run
// of such records, or 0 if there is none. It ignores a page whose address or timeline does not match the history,
// because that page is left over in a recycled file.
func (s WALScanner) FindRecordsBehindGap(history History, from, to fsm.LSN) fsm.LSN {
	buf := make([]byte, s.page)
	for page := from - from%s.page; page < to; page += s.page {
		head, ok := s.readPageHeader(page)
		isCurrent := ok && (page < s.end || head.timeline == history.TimelineAt(page+1))
		if !isCurrent || !s.read(page, buf) {
			continue
		}
		for at := max(from, page+head.size); at+recordHeader <= page+s.page; at += 8 {
			previous := fsm.LSN(binary.NativeEndian.Uint64(buf[at-page+8:]))
			if previous < s.end || previous >= at {
				continue
			}
			if start, _, ok := s.record(at, previous); ok && start != 0 {
				return s.walk(at)
			}
		}
	}
	return 0
}

// FindLastCommit searches the WAL backwards for the last commit or PREPARE TRANSACTION of a client, and returns the end
// of that record. The search gives up after maxBytes or at missing WAL, and then returns the LSN that it has reached.
// Either way, no client has committed after the returned LSN.
func (s WALScanner) FindLastCommit(maxBytes fsm.LSN) fsm.LSN {
	searched := s.end
	for segment := (s.end - 1) / s.segment * s.segment; s.isSegmentUsed(segment); segment -= s.segment {
		if first, ok := s.firstRecord(segment); ok && first < searched {
			commit, ok := s.findLastCommitIn(first, searched)
			if !ok {
				return searched
			}
			if commit != 0 {
				return commit
			}
			searched = first
		}
		if s.end-segment >= maxBytes {
			break
		}
	}
	return searched
}

// findLastCommitIn returns the end of the last commit of a client in [from, to), or 0. ok is false if the range has an
// invalid record. It skips transactions that wrote only Matriarch's logical messages, such as health probes.
func (s WALScanner) findLastCommitIn(from, to fsm.LSN) (commit fsm.LSN, ok bool) {
	wroteOnlyProbe := map[uint32]bool{}
	topLevel := map[uint32]uint32{} // by subtransaction, in which the client probe writes its message
	const prefixSize = 96           // enough for the header, and for the prefix of a logical message
	s.prefix = new(make([]byte, 0, prefixSize))
	for at := from; at < to; {
		*s.prefix = (*s.prefix)[:0]
		start, end, ok := s.record(at, 0)
		if !ok {
			return 0, false
		}
		at = end
		if start == 0 {
			continue
		}
		r := walRecord{prefix: *s.prefix}
		switch {
		case r.resourceManager() != rmTransaction:
			xid := cmp.Or(topLevel[r.xid()], r.xid())
			onlyProbe, seen := wroteOnlyProbe[xid]
			isProbe := r.resourceManager() == rmLogicalMessage && bytes.Contains(r.prefix, []byte("matriarch\x00"))
			wroteOnlyProbe[xid] = isProbe && (onlyProbe || !seen)
		case r.is(rmTransaction, xactAssignment): // The record begins with the ID of the top-level transaction.
			data, _ := r.mainData()
			topLevel[r.xid()] = binary.NativeEndian.Uint32(data[:])
		case r.is(rmTransaction, xactCommit) && !wroteOnlyProbe[r.xid()],
			r.is(rmTransaction, xactPrepare, xactCommitPrepared):
			commit = end
		}
	}
	return commit, true
}
