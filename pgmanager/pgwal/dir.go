package pgwal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// Dir is the pg_wal directory of the server.
type Dir struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions

	accesses atomic.Int64
}

// CountAccesses returns how many files have been opened for a scan of the WAL, or released from the spool. The number
// grows while such work advances.
func (d *Dir) CountAccesses() int64 { return d.accesses.Load() }

// MaxSegmentSize is the largest size of a WAL segment in bytes.
const MaxSegmentSize = 1 << 30

// FilePath returns the path of a file in pg_wal and its modification time, which is zero if the file does not exist.
func (d *Dir) FilePath(name string) (path string, written time.Time) {
	path = d.Host.WALPath(name)
	if st, err := d.Host.Account.Stat(path); err == nil {
		written = st.ModTime()
	}
	return path, written
}

// ReadHistory returns the ancestry of a timeline. Without a history file the ancestry is empty.
func (d *Dir) ReadHistory(tl fsm.Timeline) (pgformat.History, error) {
	b, err := d.Host.ReadConfFile(d.Host.WALPath(pgformat.HistoryName(tl)))
	if errors.Is(err, fs.ErrNotExist) {
		return pgformat.History{Timeline: tl}, nil
	}
	if err != nil {
		return pgformat.History{}, fmt.Errorf("could not read the timeline history file: %w", err)
	}
	return pgformat.ParseHistory(tl, b)
}

// CopyHistory copies the history file of a timeline to the path to, with the rights of PostgreSQL's account.
func (d *Dir) CopyHistory(tl fsm.Timeline, to string) error {
	b, err := d.Host.ReadConfFile(d.Host.WALPath(pgformat.HistoryName(tl)))
	if err != nil {
		return err
	}
	return d.Host.ReplaceFile(to, b)
}

// NewestTimeline returns the highest timeline among the segment files in pg_wal that begin at or before the LSN pos.
// Like PostgreSQL's recovery, it ignores a timeline without a history file, because a promotion creates a segment
// first. Timeline 1 has no such file, so the result can be 0.
func (d *Dir) NewestTimeline(pos fsm.LSN, segSize uint64) fsm.Timeline {
	var newest fsm.Timeline
	entries, _ := d.listFiles()
	for _, e := range entries {
		tl, start, isSegment := pgformat.ParseSegmentName(e.Name(), segSize)
		if isSegment && start <= pos && tl > newest && d.hasHistory(tl) {
			newest = tl
		}
	}
	return newest
}

// IsSegmentUsed reports whether a segment file holds WAL from the position start, and is not a recycled file.
func (d *Dir) IsSegmentUsed(path string, start fsm.LSN) bool {
	f, err := d.Host.Account.Open(path)
	if err != nil {
		return true // The caller reports the error when it reads the file.
	}
	defer f.Close()
	head := make([]byte, 16)
	_, err = io.ReadFull(f, head)
	return err == nil && pgformat.SegmentUsed(head, start)
}

// ListFrom returns the names of the WAL segments that hold WAL at or after an LSN, and of all timeline history files.
// size is their total size in bytes.
func (d *Dir) ListFrom(ctx context.Context, from fsm.LSN) (names []string, size int64, err error) {
	c, err := d.Host.ControlData(ctx)
	if err != nil {
		return nil, 0, err
	}
	entries, err := d.listFiles()
	if err != nil {
		return nil, 0, err
	}
	for _, e := range entries {
		_, history := pgformat.ParseHistoryName(e.Name())
		_, start, segment := pgformat.ParseSegmentName(e.Name(), c.SegmentSize)
		if !history && (!segment || uint64(start)+c.SegmentSize <= uint64(from) ||
			!d.IsSegmentUsed(d.Host.WALPath(e.Name()), start)) {
			continue
		}
		info, err := d.Host.Account.Stat(d.Host.WALPath(e.Name()))
		if err != nil {
			return nil, 0, err
		}
		names, size = append(names, e.Name()), size+info.Size()
	}
	return names, size, nil
}

// TrimSegment zeroes a segment file from the byte offset keep to its end. If keep is 0, it removes the file.
func (d *Dir) TrimSegment(path string, keep fsm.LSN) error {
	if keep == 0 {
		return d.Host.Account.Do(func() error {
			if err := os.Remove(path); err != nil {
				return err
			}
			return durable.SyncDir(filepath.Dir(path))
		})
	}
	b, err := d.Host.Account.ReadFile(path, MaxSegmentSize)
	if err != nil {
		return err
	}
	clear(b[min(keep, fsm.LSN(len(b))):])
	return d.Host.ReplaceFile(path, b)
}

// Progress holds a standby's receive and replay positions, with the values that are needed to locate its WAL files.
type Progress struct {
	Newest      fsm.Timeline // the newest timeline that the server knows
	SegmentSize uint64       // in bytes
	ReceiveLSN  fsm.LSN
	ReplayLSN   fsm.LSN
}

// FindOldest returns the oldest LSN from which pg_wal has an unbroken sequence of segments up to the standby's replay
// position.
func (d *Dir) FindOldest(p Progress) (fsm.LSN, error) {
	entries, err := d.listFiles()
	if err != nil {
		return 0, fmt.Errorf("could not list the WAL segments: %w", err)
	}
	exists := map[fsm.LSN]bool{}
	for _, entry := range entries {
		if _, start, ok := pgformat.ParseSegmentName(entry.Name(), p.SegmentSize); ok {
			exists[start] = true
		}
	}
	size := fsm.LSN(p.SegmentSize)
	oldest := p.ReplayLSN - p.ReplayLSN%size
	for oldest >= size && exists[oldest-size] {
		oldest -= size
	}
	return oldest, nil
}

// listFiles returns the entries of pg_wal, ordered by name.
func (d *Dir) listFiles() ([]fs.DirEntry, error) { return d.Host.Account.ReadDir(d.Host.WALPath()) }
