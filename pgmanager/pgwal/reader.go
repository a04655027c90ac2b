package pgwal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// SegmentReader reads WAL from one segment file after the other.
type SegmentReader struct {
	Size fsm.LSN // of a segment
	// Open returns the segment that begins at a position. The error is fs.ErrNotExist if there is no such segment.
	Open func(start fsm.LSN) (*os.File, error)

	FileEnd fsm.LSN // the position after the last segment that could be opened
	Missing bool    // whether a read has asked for a segment that does not exist
	Err     error   // why reads have failed, unless the WAL simply ends there

	file       *os.File // nil if the current segment could not be opened
	currentEnd fsm.LSN  // the position after the current segment, or 0
	chunk      []byte   // the buffer of ReadBuffered; nil if it is invalid
	chunkStart fsm.LSN
}

// Read fills the buffer with the WAL at an LSN, and reports whether all those bytes exist. It implements
// pgformat.ReadWAL. A truncated segment counts as the end of the WAL, not as an error.
func (r *SegmentReader) Read(at fsm.LSN, b []byte) bool {
	start := at - at%r.Size
	if r.currentEnd != start+r.Size {
		r.Close()
		r.currentEnd = start + r.Size
		file, err := r.Open(start)
		if err != nil {
			r.Missing, r.Err = errors.Is(err, fs.ErrNotExist), errors.Join(r.Err, errutil.IgnoreNotExist(err))
			return false
		}
		r.file, r.FileEnd = file, r.currentEnd
	}
	if r.file == nil {
		return false
	}
	n, err := r.file.ReadAt(b, int64(at-start))
	if !errors.Is(err, io.EOF) {
		r.Err = errors.Join(r.Err, err)
	}
	return n == len(b)
}

// ReadBuffered fills the buffer with the WAL at an LSN, and reports whether all those bytes exist. It reads the file in
// chunks of 1 MB, which suits sequential scans. Unlike Read, it sets r.Err for a truncated segment.
func (r *SegmentReader) ReadBuffered(at fsm.LSN, b []byte) bool {
	const chunkSize = 1 << 20 // the smallest possible segment
	if start := at - at%chunkSize; r.chunk == nil || start != r.chunkStart {
		r.chunk, r.chunkStart = slices.Grow(r.chunk[:0], chunkSize)[:chunkSize], start
		if !r.Read(start, r.chunk) {
			r.chunk = nil
			if r.file != nil && r.Err == nil {
				r.Err = fmt.Errorf("the WAL segment at %s is shorter than %d bytes", at-at%r.Size, uint64(r.Size))
			}
			return false
		}
	}
	return copy(b, r.chunk[at-r.chunkStart:]) == len(b)
}

// Close closes the current segment.
func (r *SegmentReader) Close() {
	if r.file != nil {
		_ = r.file.Close()
		r.file = nil
	}
}

// timelineReader reads pg_wal as recovery does: each segment comes from the newest timeline that reaches into it.
type timelineReader struct {
	SegmentReader
	dir     *Dir
	history pgformat.History
}

// openReader returns a WAL reader that follows the history of the newest timeline. The argument known is the newest
// timeline that the caller knows of. If pg_wal has a segment of a higher timeline, that timeline is used instead.
func (d *Dir) openReader(known fsm.Timeline, segmentSize uint64) (*timelineReader, error) {
	return d.openTimeline(max(known, d.NewestTimeline(math.MaxUint64, segmentSize)), segmentSize)
}

// openTimeline opens the WAL along the history of a timeline.
func (d *Dir) openTimeline(timeline fsm.Timeline, segmentSize uint64) (*timelineReader, error) {
	h, err := d.ReadHistory(timeline)
	open := func(start fsm.LSN) (*os.File, error) {
		d.accesses.Add(1)
		for _, tl := range h.TimelinesBefore(start + fsm.LSN(segmentSize)) {
			file, err := d.Host.Account.Open(d.Host.WALPath(pgformat.SegmentName(tl, start, segmentSize)))
			if !errors.Is(err, fs.ErrNotExist) {
				return file, err
			}
		}
		return nil, fs.ErrNotExist
	}
	return &timelineReader{SegmentReader{Size: fsm.LSN(segmentSize), Open: open}, d, h}, err
}

// LastTimestamp returns the time of the last transaction or restore point in a segment in pg_wal. An archive that has
// the segment can be restored to that time. The result is zero if the segment has no such record or cannot be read.
func (d *Dir) LastTimestamp(segment fsm.WALFile) time.Time {
	size := segment.End - segment.Start
	r := SegmentReader{Size: size, Open: func(start fsm.LSN) (*os.File, error) {
		name := pgformat.SegmentName(segment.Timeline, start, uint64(size))
		return d.Host.Account.Open(d.Host.WALPath(name))
	}}
	defer r.Close()
	return pgformat.LastTimestamp(segment.Start, uint64(size), r.ReadBuffered)
}
