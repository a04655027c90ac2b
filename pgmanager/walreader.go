package pgmanager

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// walChunk is how much of a segment is read at once. It is the smallest possible segment size.
const walChunk = 1 << 20

// segmentReader reads WAL from one segment file after the other.
type segmentReader struct {
	size fsm.LSN // of a segment
	// open returns the segment that begins at a position. The error is fs.ErrNotExist if there is no such segment.
	open func(start fsm.LSN) (*os.File, error)

	file       *os.File
	fileEnd    fsm.LSN // the position after the segment that was opened last
	chunk      []byte
	chunkStart fsm.LSN
	missing    bool  // whether a read has asked for a segment that does not exist
	err        error // why a read failed, unless the WAL simply ends there
}

// read implements pgconf.ReadWAL.
func (r *segmentReader) read(at fsm.LSN, b []byte) bool {
	if start := at - at%walChunk; r.chunk == nil || start != r.chunkStart {
		if err := r.loadChunk(start); err != nil {
			if r.missing = errors.Is(err, fs.ErrNotExist); !r.missing {
				r.err = err
			}
			return false
		}
	}
	return copy(b, r.chunk[at-r.chunkStart:]) == len(b)
}

func (r *segmentReader) loadChunk(start fsm.LSN) error {
	segment := start - start%r.size
	if r.file == nil || r.fileEnd != segment+r.size {
		r.close()
		file, err := r.open(segment)
		if err != nil {
			return err
		}
		r.file, r.fileEnd = file, segment+r.size
	}
	if r.chunk == nil {
		r.chunk = make([]byte, walChunk)
	}
	r.chunkStart = start
	_, err := r.file.ReadAt(r.chunk, int64(start-segment))
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the WAL segment at %s is shorter than %d bytes", segment, uint64(r.size))
	}
	if err != nil {
		r.chunk = nil
	}
	return err
}

func (r *segmentReader) close() {
	if r.file != nil {
		_ = r.file.Close()
		r.file = nil
	}
}

// LastTimestamp returns the time of the last transaction or restore point in a segment in pg_wal. An archive that has
// the segment can be restored to that time. The result is zero if the segment has no such record or cannot be read.
func (m *Manager) LastTimestamp(segment fsm.LogFile) time.Time {
	size := segment.End - segment.Start
	r := segmentReader{size: size, open: func(start fsm.LSN) (*os.File, error) {
		name := pgconf.SegmentName(segment.Timeline, start, uint64(size))
		return m.os.Open(filepath.Join(m.cfg.DataDir, walDir, name))
	}}
	defer r.close()
	return pgconf.LastTimestamp(segment.Start, uint64(size), r.read)
}
