package pgconf

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"matriarch/fsm"
)

// Mark is the WAL record of a restore point.
type Mark struct {
	Name string
	End  fsm.LSN
}

// Marks finds such records in segments, given in order. It knows a record by its checksum, so it can begin anywhere and is not misled by one that a crash cut off.
type Marks struct{ tail []byte }

const (
	markHeader = 24  // bytes of XLogRecord
	markMost   = 128 // more than such a record has
)

// In returns the marks that end in a segment.
func (m *Marks) In(segment []byte) (found []Mark) {
	const shortPage, longPage = 24, 40
	if len(segment) < longPage {
		return nil
	}
	start, size := binary.NativeEndian.Uint64(segment[8:]), int(binary.NativeEndian.Uint32(segment[36:]))
	for at, header := 0, longPage; size > longPage && at+size <= len(segment); at, header = at+size, shortPage {
		old := len(m.tail)
		m.tail = append(m.tail, segment[at+header:at+size]...)
		for i := 0; i+markHeader < len(m.tail); i += 8 {
			end := i + int(binary.NativeEndian.Uint32(m.tail[i:]))
			if end <= max(old, i+markHeader) || end > min(len(m.tail), i+markMost) {
				continue
			}
			if mark, ok := markOf(m.tail[i:end]); ok {
				mark.End = fsm.LSN(start + uint64(at+header+end-old))
				found = append(found, mark)
			}
		}
		m.tail = slices.Delete(m.tail, 0, max(0, len(m.tail)-markMost))
	}
	return found
}

func markOf(record []byte) (Mark, bool) {
	const xlog, restorePoint, nameSize = 0, 0x70, 64
	body := record[markHeader:]
	if record[17] != xlog || record[16]&0xF0 != restorePoint || len(body) < nameSize {
		return Mark{}, false
	}
	if crc32.Update(crc32.Checksum(body, castagnoli), castagnoli, record[:20]) != binary.NativeEndian.Uint32(record[20:]) {
		return Mark{}, false
	}
	name, _, _ := bytes.Cut(body[len(body)-nameSize:], []byte{0})
	return Mark{Name: string(name)}, true
}

// WithSystemID returns a control file with another system identifier; nil if it is damaged. Its checksum is where the fields end, which differs between versions.
func WithSystemID(control []byte, id uint64) []byte {
	for end := 8; end+4 <= len(control); end += 4 {
		if crc32.Checksum(control[:end], castagnoli) == binary.NativeEndian.Uint32(control[end:]) {
			out := slices.Clone(control)
			binary.NativeEndian.PutUint64(out, id)
			binary.NativeEndian.PutUint32(out[end:], crc32.Checksum(out[:end], castagnoli))
			return out
		}
	}
	return nil
}
