package pgformat

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"matriarch/fsm"
)

// RestorePoint is the name and the end LSN of a WAL record that pg_create_restore_point has written.
type RestorePoint struct {
	Name string
	End  fsm.LSN
}

// RestorePointFinder finds restore point records in consecutive WAL segments. It recognizes a record by its checksum,
// so it can begin at any segment and is not misled by a record that a crash cut off. The zero value is ready for use.
type RestorePointFinder struct{ tail []byte }

// maxRestorePointSize is an upper bound for the size of a restore point record, in bytes.
const maxRestorePointSize = 128

// FindIn returns the restore points whose records end in a WAL segment. The caller must pass the segments in order,
// because a record may begin in the previous segment.
func (m *RestorePointFinder) FindIn(segment []byte) (found []RestorePoint) {
	if len(segment) < longHeader {
		return nil
	}
	start, size := binary.NativeEndian.Uint64(segment[8:]), int(binary.NativeEndian.Uint32(segment[36:]))
	for at, header := 0, longHeader; size > longHeader && at+size <= len(segment); at, header = at+size, shortHeader {
		old := len(m.tail)
		m.tail = append(m.tail, segment[at+header:at+size]...)
		for i := 0; i+recordHeader < len(m.tail); i += 8 {
			end := i + int(binary.NativeEndian.Uint32(m.tail[i:]))
			if end <= max(old, i+recordHeader) || end > min(len(m.tail), i+maxRestorePointSize) {
				continue
			}
			if mark, ok := parseRestorePoint(m.tail[i:end]); ok {
				mark.End = fsm.LSN(start + uint64(at+header+end-old))
				found = append(found, mark)
			}
		}
		m.tail = slices.Delete(m.tail, 0, max(0, len(m.tail)-maxRestorePointSize))
	}
	return found
}

func parseRestorePoint(record []byte) (RestorePoint, bool) {
	const nameSize = 64
	body := record[recordHeader:]
	if !(walRecord{prefix: record}).is(rmXLOG, xlogRestorePoint) || len(body) < nameSize {
		return RestorePoint{}, false
	}
	sum := crc32.Update(crc32.Checksum(body, castagnoli), castagnoli, record[:20])
	if sum != binary.NativeEndian.Uint32(record[20:]) {
		return RestorePoint{}, false
	}
	name, _, _ := bytes.Cut(body[len(body)-nameSize:], []byte{0})
	return RestorePoint{Name: string(name)}, true
}
