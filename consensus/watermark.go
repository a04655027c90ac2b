package consensus

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"reflect"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

// watermark is the highest log index that this node has applied, kept in a file outside the Raft directory. A log that
// ends before this index must have been restored from an older copy. The file holds the cluster's incarnation (its
// count of disaster recoveries) and the index, 8 bytes each.
//
// The file is overwritten in place, and no commit waits for it. After a power cut the watermark may be too low, but it
// is never too high: an entry is durable in the log before it is applied. A restarted node checks credentials against
// the state at the watermark, so the file is synced after the removal of a node, and after a change of users or tokens.
type watermark struct {
	path        string // empty: no watermark is kept
	incarnation uint64
	index       uint64
	written     *fsm.State // the state of the last successful write; nil before the first one
}

// watermarkFile is the part of *os.File that a watermark uses.
type watermarkFile interface {
	io.WriterAt
	Sync() error
}

// write records that the state s has been applied.
func (w *watermark) write(file watermarkFile, s *fsm.State) error {
	data := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, w.incarnation), s.Index)
	if _, err := file.WriteAt(data, 0); err != nil {
		return err
	}
	if old := w.written; old == nil || len(old.Removed) != len(s.Removed) ||
		!reflect.DeepEqual(old.Users, s.Users) || !reflect.DeepEqual(old.Tokens, s.Tokens) {
		if err := file.Sync(); err != nil {
			return err
		}
	}
	w.index, w.written = s.Index, s
	return nil
}

// loadWatermark reads the last applied Raft log index from the file at path. The index is 0 if the file is missing or
// empty. It is also 0 if the file was written before the last disaster recovery, which shows in a different incarnation
// number.
func loadWatermark(path string, incarnation uint64) (*watermark, error) {
	w := &watermark{path: path, incarnation: incarnation}
	if path == "" {
		return w, nil
	}
	var data []byte
	err := osuser.WithOwnRights(func() (err error) {
		data, err = os.ReadFile(path)
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("could not read the last applied Raft index: %w", err)
	}
	if len(data) == 16 && binary.BigEndian.Uint64(data) == incarnation {
		w.index = binary.BigEndian.Uint64(data[8:])
	}
	return w, nil
}

// advanceWatermark writes each newly applied log index to the watermark file, until ctx ends or a write fails.
func (n *Node) advanceWatermark(ctx context.Context) error {
	w := n.watermark
	if w.path == "" {
		return nil
	}
	var file *os.File
	err := osuser.WithOwnRights(func() (err error) {
		file, err = os.OpenFile(w.path, os.O_WRONLY|os.O_CREATE, 0o600)
		return err
	})
	if err != nil {
		return err
	}
	defer file.Close()
	for {
		applied := n.applied.Next()
		if s := n.State(); s.Index > w.index {
			if err := w.write(file, s); err != nil {
				return err
			}
			n.recordJob(fsm.JobRaftWatermark, nil)
		}
		select {
		case <-applied:
		case <-ctx.Done():
			return nil
		}
	}
}

// maintainLog waits until the local Raft log is complete. From then on it records the last applied index on disk, until
// ctx ends.
func (n *Node) maintainLog(ctx context.Context) {
	if err := n.refillLog(ctx); err != nil {
		if ctx.Err() == nil {
			n.fatal(storeError(n.cfg.Dir, err))
		}
		return
	}
	const retryDelay = 10 * time.Second
	for isRetry := false; ; isRetry = true {
		err := n.advanceWatermark(ctx)
		if err == nil {
			return
		}
		if !isRetry {
			n.cfg.Log.Warn("could not record the applied Raft index: if this node's Raft log is replaced by an "+
				"older copy, the node may not detect it", "error", err)
		}
		n.recordJob(fsm.JobRaftWatermark, err)
		if !poll.Sleep(ctx, retryDelay) {
			return
		}
	}
}
