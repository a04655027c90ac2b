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

// Marks finds restore point records in consecutive segments. It recognizes a record by its checksum, so it can begin
// anywhere and is not misled by a record that a crash cut off.
type Marks struct{ tail []byte }

// maxMarkSize is more than the size of a restore point record, in bytes.
const maxMarkSize = 128

// In returns the marks that end in a segment.
func (m *Marks) In(segment []byte) (found []Mark) {
	if len(segment) < longHeader {
		return nil
	}
	start, size := binary.NativeEndian.Uint64(segment[8:]), int(binary.NativeEndian.Uint32(segment[36:]))
	for at, header := 0, longHeader; size > longHeader && at+size <= len(segment); at, header = at+size, shortHeader {
		old := len(m.tail)
		m.tail = append(m.tail, segment[at+header:at+size]...)
		for i := 0; i+recordHeader < len(m.tail); i += 8 {
			end := i + int(binary.NativeEndian.Uint32(m.tail[i:]))
			if end <= max(old, i+recordHeader) || end > min(len(m.tail), i+maxMarkSize) {
				continue
			}
			if mark, ok := markOf(m.tail[i:end]); ok {
				mark.End = fsm.LSN(start + uint64(at+header+end-old))
				found = append(found, mark)
			}
		}
		m.tail = slices.Delete(m.tail, 0, max(0, len(m.tail)-maxMarkSize))
	}
	return found
}

func markOf(record []byte) (Mark, bool) {
	const nameSize = 64
	body := record[recordHeader:]
	if !(walRecord{prefix: record}).is(rmXLOG, xlogRestorePoint) || len(body) < nameSize {
		return Mark{}, false
	}
	if crc32.Update(crc32.Checksum(body, castagnoli), castagnoli, record[:20]) != binary.NativeEndian.Uint32(record[20:]) {
		return Mark{}, false
	}
	name, _, _ := bytes.Cut(body[len(body)-nameSize:], []byte{0})
	return Mark{Name: string(name)}, true
}
