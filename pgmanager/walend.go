package pgmanager

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// WALEnd finds where the log in a standby's pg_wal ends, replayed or not, and on which timeline. o is a look at it. Its receiver has to be gone:
// as it ends it flushes what it has received.
func (m *Manager) WALEnd(o Observation) (fsm.Timeline, fsm.LSN, error) {
	f, err := m.openWAL(o.newest, o.segmentSize)
	if err != nil {
		return 0, 0, fmt.Errorf("find the end of the WAL: %w", err)
	}
	defer f.close()
	h := f.history
	if h.Timeline > 1 && len(h.Entries) == 0 && !f.has(o.ReplayLSN) && !f.has(o.ReplayLSN-1) {
		return 0, 0, fmt.Errorf("find the end of the WAL: no history of timeline %d in pg_wal", h.Timeline)
	}
	end := pgconf.WALEnd(o.ReplayLSN, o.segmentSize, f.read)
	if f.err != nil {
		return 0, 0, fmt.Errorf("find the end of the WAL: %w", f.err)
	}
	return h.At(end), end, nil
}

// walFiles reads the log as recovery does: each segment from the file of the newest timeline that reaches into it.
type walFiles struct {
	m       *Manager
	history pgconf.History
	size    fsm.LSN
	file    *os.File // nil: there is none
	of      fsm.LSN  // where the segment looked at last ends; 0: none was
	err     error
}

func (f *walFiles) close() {
	if f.file != nil {
		_ = f.file.Close()
		f.file = nil
	}
}

func (f *walFiles) has(at fsm.LSN) bool {
	var b [1]byte
	return f.read(at, b[:])
}

func (f *walFiles) read(at fsm.LSN, b []byte) bool {
	start := at - at%f.size
	if f.of != start+f.size {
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

func (f *walFiles) open(start fsm.LSN) {
	f.close()
	f.of = start + f.size
	for _, tl := range f.history.Begun(f.of) {
		file, err := f.m.os.Open(filepath.Join(f.m.cfg.DataDir, "pg_wal", pgconf.SegmentName(tl, start, uint64(f.size))))
		if err == nil {
			f.file = file
			return
		}
		if !errors.Is(err, fs.ErrNotExist) {
			f.err = errors.Join(f.err, err)
		}
	}
}
