package pgwal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// openReader opens the WAL along the history of the newest timeline that is known or has a segment.
func (d *Dir) openReader(known fsm.Timeline, segmentSize uint64) (*timelineReader, error) {
	h, err := d.ReadHistory(max(known, d.NewestTimeline(math.MaxUint64, segmentSize)))
	return &timelineReader{host: d.host, history: h, size: fsm.LSN(segmentSize)}, err
}

// timelineReader reads pg_wal as recovery does: each segment comes from the newest timeline that reaches into it.
type timelineReader struct {
	host       *host.Host
	history    pgconf.History
	size       fsm.LSN
	file       *os.File // nil if the segment is missing
	segmentEnd fsm.LSN  // the end of the segment that was opened last, or 0
	err        error
}

func (f *timelineReader) close() {
	if f.file != nil {
		_ = f.file.Close()
		f.file = nil
	}
}

func (f *timelineReader) has(at fsm.LSN) bool {
	var b [1]byte
	return f.read(at, b[:])
}

func (f *timelineReader) read(at fsm.LSN, b []byte) bool {
	start := at - at%f.size
	if f.segmentEnd != start+f.size {
		f.open(start)
	}
	if f.file == nil {
		return false
	}
	n, err := f.file.ReadAt(b, int64(at-start))
	if err != nil && !errors.Is(err, io.EOF) {
		f.err = errors.Join(f.err, err)
	}
	return n == len(b)
}

func (f *timelineReader) open(start fsm.LSN) {
	f.close()
	f.segmentEnd = start + f.size
	for _, tl := range f.history.Begun(f.segmentEnd) {
		file, err := f.host.Account.Open(f.host.WALPath(pgconf.SegmentName(tl, start, uint64(f.size))))
		if err == nil {
			f.file = file
			return
		}
		if !errors.Is(err, fs.ErrNotExist) {
			f.err = errors.Join(f.err, err)
		}
	}
}

// walChunk is how much of a segment is read at once. It is the smallest possible segment size.
const walChunk = 1 << 20

// SegmentReader reads WAL from one segment file after the other.
type SegmentReader struct {
	Size fsm.LSN // of a segment
	// Open returns the segment that begins at a position. The error is fs.ErrNotExist if there is no such segment.
	Open func(start fsm.LSN) (*os.File, error)

	file       *os.File
	FileEnd    fsm.LSN // the position after the segment that was opened last
	chunk      []byte
	chunkStart fsm.LSN
	Missing    bool  // whether a read has asked for a segment that does not exist
	Err        error // why a read failed, unless the WAL simply ends there
}

// Read implements pgconf.ReadWAL.
func (r *SegmentReader) Read(at fsm.LSN, b []byte) bool {
	if start := at - at%walChunk; r.chunk == nil || start != r.chunkStart {
		if err := r.loadChunk(start); err != nil {
			if r.Missing = errors.Is(err, fs.ErrNotExist); !r.Missing {
				r.Err = err
			}
			return false
		}
	}
	return copy(b, r.chunk[at-r.chunkStart:]) == len(b)
}

func (r *SegmentReader) loadChunk(start fsm.LSN) error {
	segment := start - start%r.Size
	if r.file == nil || r.FileEnd != segment+r.Size {
		r.Close()
		file, err := r.Open(segment)
		if err != nil {
			return err
		}
		r.file, r.FileEnd = file, segment+r.Size
	}
	if r.chunk == nil {
		r.chunk = make([]byte, walChunk)
	}
	r.chunkStart = start
	_, err := r.file.ReadAt(r.chunk, int64(start-segment))
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the WAL segment at %s is shorter than %d bytes", segment, uint64(r.Size))
	}
	if err != nil {
		r.chunk = nil
	}
	return err
}

// Close closes the current segment.
func (r *SegmentReader) Close() {
	if r.file != nil {
		_ = r.file.Close()
		r.file = nil
	}
}

// LastTimestamp returns the time of the last transaction or restore point in a segment in pg_wal. An archive that has
// the segment can be restored to that time. The result is zero if the segment has no such record or cannot be read.
func (d *Dir) LastTimestamp(segment fsm.LogFile) time.Time {
	size := segment.End - segment.Start
	r := SegmentReader{Size: size, Open: func(start fsm.LSN) (*os.File, error) {
		name := pgconf.SegmentName(segment.Timeline, start, uint64(size))
		return d.host.Account.Open(d.host.WALPath(name))
	}}
	defer r.Close()
	return pgconf.LastTimestamp(segment.Start, uint64(size), r.Read)
}
