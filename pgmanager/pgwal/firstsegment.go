package pgwal

import (
	"bytes"
	"errors"
	"io/fs"
	"math"
	"os"

	"matriarch/fsm"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// CompleteFirstSegment repairs the first segment of the newest timeline if its stream has ended before the fork.
//
// That segment begins with a copy of the parent timeline's WAL, which a standby receives a second time. Recovery
// prefers it to the parent's segment, so an incomplete copy hides WAL that the standby has acknowledged, and makes a
// promotion panic. The bytes before the fork are taken from the parent's segment, if all its records are valid.
func (d *Dir) CompleteFirstSegment(segmentSize uint64) (err error) {
	defer errutil.WrapResult(&err, "could not complete the first WAL segment of the newest timeline")
	h, err := d.ReadHistory(d.NewestTimeline(math.MaxUint64, segmentSize))
	parent, hasParent := h.Parent()
	if err != nil || !hasParent {
		return err
	}
	fork := parent.End
	start := fork - fork%fsm.LSN(segmentSize)
	original := d.openSegment(parent.Timeline, start, segmentSize)
	defer original.Close()
	copied := d.openSegment(h.Timeline, start, segmentSize)
	defer copied.Close()

	if !original.Read(start, nil) { // Usually a checkpoint has long removed the parent's segment.
		return original.Err
	}
	want, got := make([]byte, fork-start), make([]byte, fork-start)
	if !original.Read(start, want) || !copied.Read(start, got) || bytes.Equal(want, got) ||
		pgformat.IntactEnd(start, segmentSize, original.ReadBuffered) < fork ||
		pgformat.IntactEnd(start, segmentSize, copied.ReadBuffered) > fork {
		return errors.Join(original.Err, copied.Err)
	}
	name := pgformat.SegmentName(h.Timeline, start, segmentSize)
	d.Host.Log.Info("completing a WAL segment whose stream has ended before the fork of its timeline", "segment", name)
	return d.overwrite(d.Host.WALPath(name), 0, want)
}

// openSegment returns a reader of one segment file.
func (d *Dir) openSegment(tl fsm.Timeline, start fsm.LSN, size uint64) *SegmentReader {
	return &SegmentReader{Size: fsm.LSN(size), Open: func(at fsm.LSN) (*os.File, error) {
		if at != start {
			return nil, fs.ErrNotExist
		}
		return d.Host.Account.Open(d.Host.WALPath(pgformat.SegmentName(tl, start, size)))
	}}
}
