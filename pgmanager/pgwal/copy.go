package pgwal

import (
	"context"
	"errors"
	"fmt"
	"os"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// maxChunkSize is the most WAL, in bytes, that one Chunk has.
const maxChunkSize = 4 << 20

// Chunk is a range of WAL within one segment file.
type Chunk struct {
	Timeline    fsm.Timeline `json:"timeline"`
	Start       fsm.LSN      `json:"start"`
	Size        uint64       `json:"size"`
	SegmentSize uint64       `json:"segment_size"`
}

func (d *Dir) pathOf(c Chunk) string {
	return d.Host.WALPath(pgformat.SegmentName(c.Timeline, c.Start, c.SegmentSize))
}

func (c Chunk) offset() uint64 { return uint64(c.Start) % c.SegmentSize }

// ReadChunk returns the bytes of a chunk from pg_wal.
func (d *Dir) ReadChunk(_ context.Context, c Chunk) ([]byte, error) {
	if !pgformat.ValidSegmentSize(c.SegmentSize) || c.Size > maxChunkSize {
		return nil, fmt.Errorf("cannot read %d bytes of a WAL segment of %d bytes", c.Size, c.SegmentSize)
	}
	f, err := d.Host.Account.Open(d.pathOf(c))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, c.Size)
	_, err = f.ReadAt(data, int64(c.offset()))
	return data, err
}

// Extend appends another server's WAL of the same timeline to that of a standby without a walreceiver. The standby's
// WAL must end at start, and none of it is overwritten. Each chunk is flushed before the next, so an interruption
// leaves what an interrupted stream would.
func (d *Dir) Extend(
	ctx context.Context, tl fsm.Timeline, start, end fsm.LSN, segmentSize uint64,
	fetch func(context.Context, Chunk) ([]byte, error),
) error {
	for c := (Chunk{Timeline: tl, Start: start, SegmentSize: segmentSize}); c.Start < end; c.Start += fsm.LSN(c.Size) {
		c.Size = min(uint64(end-c.Start), segmentSize-c.offset(), maxChunkSize)
		data, err := fetch(ctx, c)
		if err == nil && uint64(len(data)) != c.Size {
			err = fmt.Errorf("received %d bytes instead of %d", len(data), c.Size)
		}
		if err == nil {
			err = d.writeChunk(c, data)
		}
		if err != nil {
			return fmt.Errorf("could not copy the WAL at %s: %w", c.Start, err)
		}
	}
	return nil
}

func (d *Dir) writeChunk(c Chunk, data []byte) error {
	if c.offset() == 0 { // PostgreSQL must never see a segment file that is too short.
		return d.Host.ReplaceFile(d.pathOf(c), append(data, make([]byte, c.SegmentSize-c.Size)...))
	}
	return d.overwrite(d.pathOf(c), c.offset(), data)
}

func (d *Dir) overwrite(path string, offset uint64, data []byte) error {
	return d.Host.Account.Do(func() error {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteAt(data, int64(offset))
		return errors.Join(err, f.Sync(), f.Close())
	})
}
