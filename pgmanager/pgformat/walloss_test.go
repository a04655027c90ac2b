package pgformat

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

// scanDisk returns a scanner for WAL that begins at from and is replayed up to replayed.
func scanDisk(disk []byte, from, replayed fsm.LSN) WALScanner {
	read := func(at fsm.LSN, b []byte) bool {
		i := int(at) - int(from)
		return i >= 0 && i+len(b) <= len(disk) && copy(b, disk[i:]) == len(b)
	}
	return NewWALScanner(WALEnd(replayed, testSegment, read), testSegment, read)
}

// TestIntactWALShowsNoLoss cuts the WAL wherever a walreceiver can stop, and leaves a recycled file's bytes behind it.
func TestIntactWALShowsNoLoss(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newTestWAL(t, 50*testSegment, rapid.IntRange(1, 2*testSegment).Draw(t, "size"), 0x80)
		recycled := newTestWAL(t, testSegment, len(l.bytes), 0)
		flushed := rapid.SampledFrom(l.ends[1:]).Draw(t, "end of a record")
		if rapid.Bool().Draw(t, "within a record") {
			at := l.from + fsm.LSN(rapid.IntRange(0, len(l.bytes)).Draw(t, "offset"))
			flushed = max(at-at%testPage, l.ends[1])
		}
		cut := int(flushed - l.from)
		s := scanDisk(append(bytes.Clone(l.bytes[:cut]), recycled.bytes[cut:]...), l.from, l.ends[1])
		extent := s.FindExtent()
		if !extent.Reaches(s.end, flushed) {
			t.Fatalf("flushed to %s, but the WAL ends at %s: %+v", flushed, s.end, extent)
		}
		if found := s.FindRecordsBehindGap(History{}, max(s.end, extent.Partial), l.end()); found != 0 {
			t.Fatalf("flushed to %s, but records were found up to %s", flushed, found)
		}
	})
}

// TestDamagedWALShowsLoss flips one bit in any byte of a record that is not replayed yet.
func TestDamagedWALShowsLoss(t *testing.T) {
	l := &testWAL{from: 5 * testSegment, prevRecord: 5*testSegment - 100, mark: 0x80}
	for _, size := range []int{8, 40, 2 * testPage, 16, 16} {
		l.appendPatternRecord(make([]byte, size), 10, 0)
	}
	for at := l.ends[0]; at < l.end(); at++ {
		// Most of a page header is not checked, and the middle of the long record adds nothing.
		if at%testPage < shortHeader || at > l.ends[1]+64 && at < l.ends[2]-64 && at%509 != 0 {
			continue
		}
		disk := append(bytes.Clone(l.bytes), make([]byte, testPage)...)
		disk[at-l.from] ^= 0x10
		s := scanDisk(disk, l.from, l.ends[0])
		if s.FindExtent().Reaches(s.end, l.end()) {
			t.Fatalf("damage at %s: the WAL seems to reach the flush position", at)
		}
		found := s.FindRecordsBehindGap(History{}, max(s.end, s.FindExtent().Partial), l.end())
		if at < l.ends[2] && found != l.end() {
			t.Fatalf("damage at %s: records were found up to %s, want %s", at, found, l.end())
		}
		found = s.FindRecordsBehindGap(History{Timeline: 7}, l.from+testPage, l.end())
		if at < l.ends[1] && found != 0 {
			t.Fatalf("damage at %s: records of another timeline were found up to %s", at, found)
		}
	}
}
