package convert

import (
	"encoding/binary"
	"os"
	"regexp"
	"strconv"
)

// These are the suffixes of two forks. The others belong to the free space map and the visibility map.
const (
	mainFork = ""
	initFork = "_init"
)

// relationPath matches the path of a relation's file within a data directory. Shared catalogs do not match. The groups
// are the relation's file number, the fork and the segment.
var relationPath = regexp.MustCompile(
	`^(?:base|pg_tblspc/\d+/PG_\d+_\d+)/\d+/(\d+)(_fsm|_vm|_init)?(?:\.(\d{1,9}))?$`)

// relationFile is one segment of one fork of a relation.
type relationFile struct {
	path           string // within the data directory
	relation, fork string
	segment        int
	version        fileVersion
}

func parseRelationFile(path string) (_ relationFile, ok bool) {
	match := relationPath.FindStringSubmatch(path)
	if match == nil {
		return relationFile{}, false
	}
	segment, _ := strconv.Atoi(match[3]) // The first segment has no number.
	return relationFile{path: path, relation: match[1], fork: match[2], segment: segment}, true
}

// These sizes are in bytes. With another page size, measureUsedSize recognizes fewer unused pages.
const (
	pageSize       = 8192
	pageHeaderSize = 24
)

// measureUsedSize returns the size of a relation's file without the unused pages at its end. PostgreSQL extends a file
// without writing WAL, often by many pages. A primary and its standby thus agree only in this size.
func measureUsedSize(path string) (int64, error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	size := info.Size()
	var page [pageSize]byte
	for ; size > 0 && size%pageSize == 0; size -= pageSize {
		if _, err := file.ReadAt(page[:], size-pageSize); err != nil {
			return 0, err
		}
		if !isUnusedPage(&page) {
			break
		}
	}
	return size, nil
}

// isUnusedPage reports whether a page is all zeros, or is an empty heap page that no WAL record has ever changed.
func isUnusedPage(page *[pageSize]byte) bool {
	lsn := binary.NativeEndian.Uint64(page[0:])
	lower, upper := binary.NativeEndian.Uint16(page[12:]), binary.NativeEndian.Uint16(page[14:])
	return lsn == 0 && lower == pageHeaderSize && upper == pageSize || *page == [pageSize]byte{}
}
