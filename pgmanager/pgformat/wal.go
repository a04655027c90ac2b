package pgformat

import (
	"encoding/binary"
	"fmt"
	"strconv"

	"matriarch/fsm"
)

// SegmentName returns the name of the WAL segment that holds the byte at lsn. segSize is in bytes, and is a power of
// two from 1 MB to 1 GB.
func SegmentName(tl fsm.Timeline, lsn fsm.LSN, segSize uint64) string {
	perID := (uint64(1) << 32) / segSize
	seg := uint64(lsn) / segSize
	return fmt.Sprintf("%08X%08X%08X", uint32(tl), seg/perID, seg%perID)
}

// ParseSegmentName returns the timeline and first LSN of a WAL segment. ok is false for other names.
func ParseSegmentName(name string, segSize uint64) (tl fsm.Timeline, start fsm.LSN, ok bool) {
	if len(name) != 24 || !ValidSegmentSize(segSize) {
		return 0, 0, false
	}
	t, err1 := strconv.ParseUint(name[:8], 16, 32)
	hi, err2 := strconv.ParseUint(name[8:16], 16, 32)
	lo, err3 := strconv.ParseUint(name[16:], 16, 32)
	perID := (uint64(1) << 32) / segSize
	if err1 != nil || err2 != nil || err3 != nil || lo >= perID {
		return 0, 0, false
	}
	tl, start = fsm.Timeline(t), fsm.LSN((hi*perID+lo)*segSize)
	return tl, start, SegmentName(tl, start, segSize) == name
}

// ValidSegmentSize reports whether n bytes is a valid WAL segment size: a power of two from 1 MB to 1 GB.
func ValidSegmentSize(n uint64) bool { return n >= 1<<20 && n <= 1<<30 && n&(n-1) == 0 }

// SegmentUsed reports whether a segment file holds WAL for the LSN start, given the first 16 bytes of the file. A
// recycled file that has not been overwritten yet still has its old page address (xlp_pageaddr).
func SegmentUsed(head []byte, start fsm.LSN) bool {
	return len(head) >= 16 && binary.NativeEndian.Uint64(head[8:16]) == uint64(start)
}
