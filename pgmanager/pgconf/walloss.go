package pgconf

import (
	"bytes"
	"encoding/binary"

	"matriarch/fsm"
)

// WALScanner answers questions about the WAL around the position that WALEnd returned.
type WALScanner struct {
	wal
	end fsm.LSN
}

// NewWALScanner returns a scanner for WAL whose last complete record ends at end. segSize is in bytes.
func NewWALScanner(end fsm.LSN, segSize uint64, read ReadWAL) WALScanner {
	const defaultPageSize = 8192
	w := wal{segment: fsm.LSN(segSize), read: read}
	if w.page = w.pageSize((end - 1) / w.segment * w.segment); w.page == 0 {
		w.page = defaultPageSize
	}
	return WALScanner{w, end}
}

// FindExtent describes a partial record that follows the last complete record. It leaves Expected at 0.
func (s WALScanner) FindExtent() fsm.WALExtent {
	extent := fsm.WALExtent{PageSize: s.page}
	if _, failedPage, ok := s.record(s.end, 0); !ok && failedPage > s.end {
		extent.Partial = failedPage
	}
	return extent
}

// FindRecordsBehindGap searches the pages in [from, to) for a valid record that was written after the last complete
// record. It returns the end of the valid records that begin there, or 0 if it finds none. Pages of a recycled file
// have another address, or another timeline than the history gives, and are ignored.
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

// FindLastCommit returns a position after which the WAL has no commit or prepared transaction of a client. That is the
// end of the last such record, or else the position where the search stopped after maxBytes or at missing WAL.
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
// invalid record. A transaction that wrote only a logical message of Matriarch is a health probe or a barrier.
func (s WALScanner) findLastCommitIn(from, to fsm.LSN) (commit fsm.LSN, ok bool) {
	wroteOnlyProbe := map[uint32]bool{}
	const prefixSize = 96 // enough for the header, and for the prefix of a logical message
	s.prefix = new(make([]byte, 0, prefixSize))
	for at := from; at < to; {
		*s.prefix = (*s.prefix)[:0]
		start, end, ok := s.record(at, 0)
		if !ok {
			return 0, false
		}
		if at = end; start == 0 {
			continue
		}
		r := walRecord{prefix: *s.prefix}
		if r.resourceManager() != rmTransaction {
			onlyProbe, seen := wroteOnlyProbe[r.xid()]
			isProbe := r.resourceManager() == rmLogicalMessage && bytes.Contains(r.prefix, []byte("matriarch\x00"))
			wroteOnlyProbe[r.xid()] = isProbe && (onlyProbe || !seen)
		} else if r.is(rmTransaction, xactCommit) && !wroteOnlyProbe[r.xid()] ||
			r.is(rmTransaction, xactPrepare, xactCommitPrepared) {
			commit = end
		}
	}
	return commit, true
}
