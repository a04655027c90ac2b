package pgconf

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
)

// HistoryEntry says where a timeline was left.
type HistoryEntry struct {
	Timeline fsm.Timeline
	End      fsm.LSN // first byte that belongs to the next timeline
	Reason   string
}

// History is the ancestry of a timeline, oldest first. Timeline 1 has no entries and no file.
type History struct {
	Timeline fsm.Timeline
	Entries  []HistoryEntry
}

// HistoryName is the name of the file that holds a timeline's ancestry.
func HistoryName(tl fsm.Timeline) string { return fmt.Sprintf("%08X.history", uint32(tl)) }

// ParseHistoryName reads what HistoryName wrote.
func ParseHistoryName(name string) (fsm.Timeline, bool) {
	n, err := strconv.ParseUint(strings.TrimSuffix(name, ".history"), 16, 32)
	if err != nil || n == 0 || HistoryName(fsm.Timeline(n)) != name {
		return 0, false
	}
	return fsm.Timeline(n), true
}

// ParseHistory reads the history file of timeline tl.
func ParseHistory(tl fsm.Timeline, content []byte) (History, error) {
	h, newest := History{Timeline: tl}, fsm.Timeline(0)
	for line := range strings.SplitSeq(string(content), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		parent, rest, _ := strings.Cut(line, "\t")
		end, reason, _ := strings.Cut(rest, "\t")
		n, err := strconv.ParseUint(parent, 10, 32)
		lsn, err2 := fsm.ParseLSN(end)
		if err != nil || err2 != nil || n == 0 || lsn == 0 {
			return History{}, fmt.Errorf("parse history of timeline %d: line %q: want timeline, tab, LSN", tl, line)
		}
		e := HistoryEntry{Timeline: fsm.Timeline(n), End: lsn, Reason: reason}
		if e.Timeline <= newest || e.Timeline >= tl {
			return History{}, fmt.Errorf("parse history of timeline %d: line %q is out of order", tl, line)
		}
		newest = e.Timeline
		// After a recovery to a point before its target timeline began, PostgreSQL names that timeline as the parent
		// all the same.
		if p, ok := h.Parent(); ok && e.End < p.End {
			i := slices.IndexFunc(h.Entries, func(o HistoryEntry) bool { return o.End >= e.End })
			e.Timeline, h.Entries = h.Entries[i].Timeline, h.Entries[:i]
		}
		h.Entries = append(h.Entries, e)
	}
	return h, nil
}

// Parent returns the entry of the timeline that h.Timeline forked from.
func (h History) Parent() (HistoryEntry, bool) {
	if len(h.Entries) == 0 {
		return HistoryEntry{}, false
	}
	return h.Entries[len(h.Entries)-1], true
}

// TimelinesBefore lists the timelines that begin before lsn, newest first. Recovery looks for a WAL segment in this order.
func (h History) TimelinesBefore(lsn fsm.LSN) []fsm.Timeline {
	var out []fsm.Timeline
	tl := h.Timeline
	for _, e := range slices.Backward(h.Entries) {
		if e.End < lsn {
			out = append(out, tl)
		}
		tl = e.Timeline
	}
	return append(out, tl)
}

// TimelineAt returns the timeline of WAL that ends exactly at lsn. A server at or before a fork has no WAL of the timeline that
// begins there, whatever its walreceiver was told.
func (h History) TimelineAt(lsn fsm.LSN) fsm.Timeline {
	for _, e := range h.Entries {
		if lsn <= e.End {
			return e.Timeline
		}
	}
	return h.Timeline
}

// SegmentAt returns the name of the segment from which a recovery along the history reads the position start, which is
// the first byte of a segment. size is that of a segment, in bytes.
func (h History) SegmentAt(start fsm.LSN, size uint64) string {
	return SegmentName(h.TimelinesBefore(start + fsm.LSN(size))[0], start, size)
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
