package pgformat

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

const testSegment, testPage = 1 << 20, 8192

// testWAL builds WAL as PostgreSQL writes it, starting at a segment boundary.
type testWAL struct {
	from       fsm.LSN
	bytes      []byte
	ends       []fsm.LSN // the aligned end of each record; the first entry may be the start of the WAL
	completeAt []fsm.LSN // the LSN at which each record is complete, without padding
	prevRecord fsm.LSN
	mark       byte // is ORed into every data byte
}

func (l *testWAL) end() fsm.LSN { return l.from + fsm.LSN(len(l.bytes)) }

// put appends the bytes of a record, and inserts a page header at each page boundary.
func (l *testWAL) put(b []byte, left int) {
	for len(b) > 0 {
		if l.end()%testPage == 0 {
			l.header(left)
		}
		n := min(len(b), testPage-int(l.end()%testPage))
		l.bytes = append(l.bytes, b[:n]...)
		b, left = b[n:], left-n
	}
}

func (l *testWAL) header(rest int) {
	h := make([]byte, shortHeader, longHeader)
	if l.end()%testSegment == 0 {
		h = h[:longHeader]
		binary.NativeEndian.PutUint32(h[36:], testPage)
		h[2] |= flagLong
	}
	if rest > 0 {
		h[2] |= flagContinues
	}
	binary.NativeEndian.PutUint64(h[8:], uint64(l.end()))
	binary.NativeEndian.PutUint32(h[16:], uint32(rest))
	l.bytes = append(l.bytes, h...)
}

func (l *testWAL) appendPatternRecord(data []byte, rmid, info byte) {
	for i := range data {
		data[i] = byte(i)&0x7f | l.mark
	}
	l.appendRecord(data, rmid, info)
}

func (l *testWAL) appendRecord(data []byte, rmid, info byte) {
	if l.end()%testPage == 0 {
		l.header(0)
	}
	start := l.end()
	b := make([]byte, recordHeader, recordHeader+len(data))
	binary.NativeEndian.PutUint32(b, uint32(recordHeader+len(data)))
	binary.NativeEndian.PutUint64(b[8:], uint64(l.prevRecord))
	b[16], b[17] = info, rmid
	crc := crc32.Update(crc32.Checksum(data, castagnoli), castagnoli, b[:checksummedHeaderSize])
	binary.NativeEndian.PutUint32(b[checksummedHeaderSize:], crc)
	b = append(b, data...)
	l.put(b, len(b))
	l.completeAt = append(l.completeAt, l.end())
	for l.end()%8 != 0 {
		l.bytes = append(l.bytes, 0)
	}
	if rmid == 0 && info == 0x40 {
		for l.end()%testSegment != 0 {
			l.bytes = append(l.bytes, 0)
		}
	}
	l.prevRecord = start
	l.ends = append(l.ends, l.end())
}

func newTestWAL(t *rapid.T, from fsm.LSN, size int, mark byte) *testWAL {
	l := &testWAL{from: from, ends: []fsm.LSN{from}, completeAt: []fsm.LSN{from}, prevRecord: from - 100, mark: mark}
	l.appendPatternRecord(make([]byte, 8), 10, 0)
	for len(l.bytes) < size {
		switch kind := rapid.IntRange(0, 40).Draw(t, "kind"); {
		case kind == 0:
			l.appendPatternRecord(nil, 0, 0x40)
		case kind < 4: // The record spans many pages, or a whole segment.
			l.appendPatternRecord(make([]byte, rapid.IntRange(testPage, 2*testSegment).Draw(t, "long")), 10, 0)
		default:
			l.appendPatternRecord(make([]byte, rapid.IntRange(0, 40000).Draw(t, "data")), 10, 0)
		}
	}
	return l
}

// TestWALEnd checks that the WAL ends after the last complete record, wherever the walreceiver stopped and however far
// replay has progressed. The old content of recycled files follows that record.
func TestWALEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newTestWAL(t, 5*testSegment, rapid.IntRange(1, 3*testSegment).Draw(t, "size"), 0x80)
		old := newTestWAL(t, testSegment, len(l.bytes), 0)
		least := int(l.ends[1] - l.from)
		cut := rapid.IntRange(least, len(l.bytes)).Draw(t, "received")
		if rapid.Bool().Draw(t, "to the end of a record") {
			cut = max(int(rapid.SampledFrom(l.ends).Draw(t, "end")-l.from), least)
		}
		disk := append(append([]byte{}, l.bytes[:cut]...), old.bytes[min(cut, len(old.bytes)):]...)
		want := l.from
		for i, at := range l.completeAt {
			if at <= l.from+fsm.LSN(cut) {
				want = l.ends[i]
			}
		}
		replayed := rapid.SampledFrom(l.ends[1:]).Filter(func(e fsm.LSN) bool { return e <= want }).Draw(t, "replayed")
		got := WALEnd(replayed, testSegment, func(at fsm.LSN, b []byte) bool {
			i := int(at) - int(l.from)
			return i >= 0 && i+len(b) <= len(disk) && copy(b, disk[i:]) == len(b)
		})
		if got != want {
			t.Fatalf("the WAL ends at %s, want %s; received to %s, replayed to %s", got, want, l.from+fsm.LSN(cut),
				replayed)
		}
	})
}
