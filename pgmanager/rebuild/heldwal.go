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
	"matriarch/internal/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
)

// maxHeldSegments bounds the number of open segments. They take 16 GB at the default segment size.
const maxHeldSegments = 1024

// heldWAL holds the segments before a fork open, because pg_rewind removes those that its source has recycled. Older
// minor versions remove all of them. Newer ones keep only those from the record of the last common checkpoint on, but
// replay starts earlier, at its redo point. An open file keeps its disk space, so restoring it needs no more space than
// there was.
type heldWAL []*os.File

func (h heldWAL) close() {
	for _, f := range h {
		_ = f.Close()
	}
}

// holdWAL opens the segments that end at or before fork, newest first.
func (r *Rewinder) holdWAL(ctx context.Context, fork fsm.LSN) (held heldWAL, err error) {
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
		_, start, segment := pgconf.ParseSegmentName(e.Name(), c.SegmentSize)
		if !segment || uint64(start)+c.SegmentSize > uint64(fork) || !r.WAL.IsSegmentUsed(path, start) ||
			len(held) == maxHeldSegments {
			continue
		}
		f, err := r.Host.Account.Open(path)
		if err != nil {
			held.close()
			return nil, fmt.Errorf("keep the WAL: %w", err)
		}
		held = append(held, f)
	}
	return held, nil
}

// restoreHeldWAL writes back the held segments that pg_rewind has removed and that replay needs.
func (r *Rewinder) restoreHeldWAL(ctx context.Context, held heldWAL) error {
	start, err := r.Host.ReadBackupLabel(r.Host.DataDir, "START WAL LOCATION")
	if err != nil {
		return errutil.IgnoreNotExist(err) // Without a label nothing was rewound.
	}
	start, _, _ = strings.Cut(start, " ")
	from, err := fsm.ParseLSN(start)
	if err != nil {
		return fmt.Errorf("read backup_label: %w", err)
	}
	c, err := r.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	back := 0
	for _, f := range held {
		_, start, _ := pgconf.ParseSegmentName(filepath.Base(f.Name()), c.SegmentSize)
		if uint64(start)+c.SegmentSize <= uint64(from) {
			continue
		}
		err := r.Host.Account.Do(func() error { return host.CreateFile(f.Name(), f) })
		switch {
		case err == nil:
			back++
		case !errors.Is(err, fs.ErrExist):
			return fmt.Errorf("put the WAL back: %w", err)
		}
	}
	if back == 0 {
		return nil
	}
	r.Host.Log.Info("restored WAL that the source of the rewind no longer has", "files", back, "from", from)
	return r.Host.Account.Do(func() error { return durable.SyncDir(r.Host.WALPath()) })
}
