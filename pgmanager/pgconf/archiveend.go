package pgconf

import (
	"iter"

	"matriarch/fsm"
)

// SegmentAt returns the name of the segment from which a recovery along the history reads the position start, which is
// the first byte of a segment. size is that of a segment, in bytes.
func (h History) SegmentAt(start fsm.LSN, size uint64) string {
	return SegmentName(h.Begun(start + fsm.LSN(size))[0], start, size)
}

// ArchiveEnd returns the position after the last segment of the history among the named files, or 0 if there is none.
// Partial segments do not count, nor do the segments of a timeline from its fork on.
func (h History) ArchiveEnd(names iter.Seq[string], size uint64) (end fsm.LSN) {
	for name := range names {
		if _, start, ok := ParseSegmentName(name, size); ok && name == h.SegmentAt(start, size) {
			end = max(end, start+fsm.LSN(size))
		}
	}
	return end
}
