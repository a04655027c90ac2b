package pgformat

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
)

// HistoryEntry is one line of a timeline history file: an ancestor timeline, and the LSN at which its child forked off.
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

// HistoryName returns the name of a timeline's history file, such as 00000002.history.
func HistoryName(tl fsm.Timeline) string { return fmt.Sprintf("%08X.history", uint32(tl)) }

// ParseHistoryName returns the timeline in the name of a history file, and false for any other file name.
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
			return History{}, fmt.Errorf("invalid history file for timeline %d: line %q must contain a timeline, "+
				"a tab and an LSN", tl, line)
		}
		e := HistoryEntry{Timeline: fsm.Timeline(n), End: lsn, Reason: reason}
		if e.Timeline <= newest || e.Timeline >= tl {
			return History{}, fmt.Errorf("invalid history file for timeline %d: line %q is out of order", tl, line)
		}
		newest = e.Timeline
		// If a recovery stops before its target timeline begins, PostgreSQL still records that timeline as the parent.
		// The real parent is the ancestor that contains the fork's LSN.
		if p, ok := h.Parent(); ok && e.End < p.End {
			i := slices.IndexFunc(h.Entries, func(o HistoryEntry) bool { return o.End >= e.End })
			e.Timeline, h.Entries = h.Entries[i].Timeline, h.Entries[:i]
		}
		h.Entries = append(h.Entries, e)
	}
	return h, nil
}

// Parent returns the entry of the timeline that h.Timeline forked from. It skips a timeline without WAL, which
// PostgreSQL records if a standby is promoted exactly where its target timeline begins. Entries keeps such a timeline,
// because a walsender looks for its segment.
func (h History) Parent() (HistoryEntry, bool) {
	if len(h.Entries) == 0 {
		return HistoryEntry{}, false
	}
	fork := h.Entries[len(h.Entries)-1].End
	return h.Entries[slices.IndexFunc(h.Entries, func(e HistoryEntry) bool { return e.End == fork })], true
}

// TimelinesBefore returns the history's timelines that begin before lsn, newest first. Recovery looks for a WAL segment
// in this order.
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

// TimelineAt returns the timeline of the last WAL byte before lsn. If lsn is exactly a timeline switch point, the
// result is the parent timeline. A server whose WAL ends at that point has no WAL of the child timeline, even if its
// walreceiver already reports the child.
func (h History) TimelineAt(lsn fsm.LSN) fsm.Timeline {
	for _, e := range h.Entries {
		if lsn <= e.End {
			return e.Timeline
		}
	}
	return h.Timeline
}

// SegmentAt returns the name of the WAL segment that begins at the LSN start, on the timeline from which a recovery
// along this history reads it. size is the segment size in bytes.
func (h History) SegmentAt(start fsm.LSN, size uint64) string {
	return SegmentName(h.TimelinesBefore(start + fsm.LSN(size))[0], start, size)
}

// ArchiveEnd takes the names of archived files, and returns the end LSN of the last WAL segment among them that belongs
// to this history. It returns 0 if there is none. It ignores partial segments. It also ignores the segments of an
// ancestor timeline that reach beyond the point where this history left that timeline. size is the segment size in
// bytes.
func (h History) ArchiveEnd(names iter.Seq[string], size uint64) (end fsm.LSN) {
	for name := range names {
		if _, start, ok := ParseSegmentName(name, size); ok && name == h.SegmentAt(start, size) {
			end = max(end, start+fsm.LSN(size))
		}
	}
	return end
}

// FindInterruptedUpload returns the start of the first segment at or after from that is not among the archived names,
// if a server that crashed during parallel uploads can have left that hole. It can if the archive ends on the same
// timeline, fewer than jobs segments later. The restorable WAL then ends at the hole.
func (h History) FindInterruptedUpload(names []string, from fsm.LSN, size uint64, jobs int) (hole fsm.LSN, ok bool) {
	isArchived := map[string]bool{}
	for _, name := range names {
		isArchived[name] = true
	}
	step, end := fsm.LSN(size), h.ArchiveEnd(slices.Values(names), size)
	hole = from - from%step
	for isArchived[h.SegmentAt(hole, size)] {
		hole += step
	}
	return hole, hole < end && end-hole <= fsm.LSN(jobs)*step && h.TimelineAt(hole+step) == h.TimelineAt(end)
}
