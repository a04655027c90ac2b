package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// maxHeldSegments limits the WAL segments that are kept open during a rewind. They take 16 GB at the default size.
const maxHeldSegments = 1024

// heldWAL holds open file handles for the WAL segments from before the point of divergence. The handles keep the
// content readable if pg_rewind deletes the files, so that the segments can be written back afterwards.
//
// pg_rewind deletes the segments that its source has already recycled, although replay may need them. Older minor
// versions delete all such segments. Newer versions keep the segments from the last common checkpoint record on, but
// replay starts earlier, at that checkpoint's redo point. A deleted file occupies disk space while it is open, so
// writing it back needs no more space than was in use before.
type heldWAL []*os.File

func (h heldWAL) close() {
	for _, f := range h {
		_ = f.Close()
	}
}

// holdWAL opens the WAL segments that end at or before forkLSN, newest first, so that their content survives pg_rewind.
func (r *Rewinder) holdWAL(ctx context.Context, forkLSN fsm.LSN) (held heldWAL, err error) {
	c, err := r.Host.ControlData(ctx)
	if err != nil {
		return nil, err
	}
	wal := r.Host.WALPath()
	entries, err := r.Host.Account.ReadDir(wal)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(entries) {
		path := filepath.Join(wal, e.Name())
		_, start, segment := pgformat.ParseSegmentName(e.Name(), c.SegmentSize)
		if !segment || uint64(start)+c.SegmentSize > uint64(forkLSN) || !r.WAL.IsSegmentUsed(path, start) ||
			len(held) == maxHeldSegments {
			continue
		}
		f, err := r.Host.Account.Open(path)
		if err != nil {
			held.close()
			return nil, fmt.Errorf("could not open a WAL segment to preserve it during the rewind: %w", err)
		}
		held = append(held, f)
	}
	return held, nil
}

// restoreHeldWAL recreates, from the open files in held, the WAL segments that pg_rewind has deleted and that replay
// needs.
func (r *Rewinder) restoreHeldWAL(ctx context.Context, held heldWAL) error {
	start, err := r.Host.ReadBackupLabel(r.Host.DataDir, "START WAL LOCATION")
	if err != nil {
		return errutil.IgnoreNotExist(err) // Without a label nothing was rewound.
	}
	start, _, _ = strings.Cut(start, " ")
	from, err := fsm.ParseLSN(start)
	if err != nil {
		return fmt.Errorf("invalid backup_label: %w", err)
	}
	c, err := r.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	back := 0
	for _, f := range held {
		_, start, _ := pgformat.ParseSegmentName(filepath.Base(f.Name()), c.SegmentSize)
		if uint64(start)+c.SegmentSize <= uint64(from) {
			continue
		}
		err := r.Host.Account.Do(func() error { return host.CreateFile(f.Name(), f) })
		switch {
		case err == nil:
			back++
		case !errors.Is(err, fs.ErrExist):
			return fmt.Errorf("could not restore a WAL segment that pg_rewind removed: %w", err)
		}
	}
	if back == 0 {
		return nil
	}
	r.Host.Log.Info("put back WAL files that pg_rewind removed and that the source server no longer has",
		"files", back, "from", from)
	return r.Host.Account.Do(func() error { return durable.SyncDir(r.Host.WALPath()) })
}
