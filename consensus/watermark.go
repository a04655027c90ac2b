package consensus

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

// watermark is the highest log index that this node has applied, kept in a file outside the Raft directory. A log that
// ends before this index must have been restored from an older copy. The file holds the cluster's incarnation (its
// count of disaster recoveries) and the index, 8 bytes each.
//
// The file is overwritten in place and never synced, so that no commit waits for a second disk. After a power cut the
// watermark may be too low, but it is never too high: an entry is durable in the log before it is applied.
type watermark struct {
	path        string // empty: no watermark is kept
	incarnation uint64
	index       uint64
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
		if index := n.State().Index; index > w.index {
			data := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, w.incarnation), index)
			if _, err := file.WriteAt(data, 0); err != nil {
				return err
			}
			w.index = index
			n.cfg.Jobs.Record(fsm.JobRaftWatermark, nil)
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
		n.cfg.Jobs.Record(fsm.JobRaftWatermark, err)
		if !poll.Sleep(ctx, retryDelay) {
			return
		}
	}
}
