package pgconf

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

const testSegment, testPage = 1 << 20, 8192

// testLog is a log as PostgreSQL writes it, from the beginning of a segment on.
type testLog struct {
	from   fsm.LSN
	bytes  []byte
	ends   []fsm.LSN // of its records; the first is where they begin
	whole  []fsm.LSN // from where on each of them is
	before fsm.LSN
	mark   byte // in all data
}

func (l *testLog) end() fsm.LSN { return l.from + fsm.LSN(len(l.bytes)) }

// put appends bytes of a record, with the headers of the pages that begin on the way.
func (l *testLog) put(b []byte, left int) {
	for len(b) > 0 {
		if l.end()%testPage == 0 {
			l.header(left)
		}
		n := min(len(b), testPage-int(l.end()%testPage))
		l.bytes = append(l.bytes, b[:n]...)
		b, left = b[n:], left-n
	}
}

func (l *testLog) header(rest int) {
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

func (l *testLog) record(data []byte, rmid, info byte) {
	for i := range data {
		data[i] = byte(i)&0x7f | l.mark
	}
	l.exactly(data, rmid, info)
}

func (l *testLog) exactly(data []byte, rmid, info byte) {
	if l.end()%testPage == 0 {
		l.header(0)
	}
	start := l.end()
	b := make([]byte, recordHeader, recordHeader+len(data))
	binary.NativeEndian.PutUint32(b, uint32(recordHeader+len(data)))
	binary.NativeEndian.PutUint64(b[8:], uint64(l.before))
	b[16], b[17] = info, rmid
	binary.NativeEndian.PutUint32(b[checksummedHeaderSize:], crc32.Update(crc32.Checksum(data, castagnoli), castagnoli, b[:checksummedHeaderSize]))
	b = append(b, data...)
	l.put(b, len(b))
	l.whole = append(l.whole, l.end())
	for l.end()%8 != 0 {
		l.bytes = append(l.bytes, 0)
	}
	if rmid == 0 && info == 0x40 {
		for l.end()%testSegment != 0 {
			l.bytes = append(l.bytes, 0)
		}
	}
	l.before = start
	l.ends = append(l.ends, l.end())
}

func newTestLog(t *rapid.T, from fsm.LSN, size int, mark byte) *testLog {
	l := &testLog{from: from, ends: []fsm.LSN{from}, whole: []fsm.LSN{from}, before: from - 100, mark: mark}
	l.record(make([]byte, 8), 10, 0)
	for len(l.bytes) < size {
		switch kind := rapid.IntRange(0, 40).Draw(t, "kind"); {
		case kind == 0:
			l.record(nil, 0, 0x40)
		case kind < 4: // over many pages, or all of a segment
			l.record(make([]byte, rapid.IntRange(testPage, 2*testSegment).Draw(t, "long")), 10, 0)
		default:
			l.record(make([]byte, rapid.IntRange(0, 40000).Draw(t, "data")), 10, 0)
		}
	}
	return l
}

// TestWALEnd: wherever the receiver stopped and however far replay has come, the end is that of the last whole record. Behind it stands what the
// recycled files held before.
func TestWALEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newTestLog(t, 5*testSegment, rapid.IntRange(1, 3*testSegment).Draw(t, "size"), 0x80)
		old := newTestLog(t, testSegment, len(l.bytes), 0)
		least := int(l.ends[1] - l.from)
		cut := rapid.IntRange(least, len(l.bytes)).Draw(t, "received")
		if rapid.Bool().Draw(t, "to the end of a record") {
			cut = max(int(rapid.SampledFrom(l.ends).Draw(t, "end")-l.from), least)
		}
		disk := append(append([]byte{}, l.bytes[:cut]...), old.bytes[min(cut, len(old.bytes)):]...)
		want := l.from
		for i, at := range l.whole {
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
			t.Fatalf("the log ends at %s, want %s; received to %s, replayed to %s", got, want, l.from+fsm.LSN(cut), replayed)
		}
	})
}
