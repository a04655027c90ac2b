package pgwal

import (
	"bytes"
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
// promotion panic. The missing bytes are taken from the parent's segment. No valid record is overwritten.
func (d *Dir) CompleteFirstSegment(segmentSize uint64) (err error) {
	defer errutil.WrapResult(&err, "could not complete the first WAL segment of the newest timeline")
	h, err := d.ReadHistory(d.NewestTimeline(math.MaxUint64, segmentSize))
	parent, hasParent := h.Parent()
	if err != nil || !hasParent {
		return err
	}
	fork := parent.End
	start := fork - fork%fsm.LSN(segmentSize)
	original, copied := d.openSegment(parent.Timeline, start, segmentSize), d.openSegment(h.Timeline, start, segmentSize)
	defer original.Close()
	defer copied.Close()

	// A stream is written in order, so the last bytes before the fork spare almost every call the scan of the records.
	const tailSize = 8 << 10
	tail := fork - min(tailSize, fork-start)
	want, got := make([]byte, fork-tail), make([]byte, fork-tail)
	if !original.Read(tail, want) || !copied.Read(tail, got) || bytes.Equal(want, got) {
		return nil
	}
	gap := pgformat.IntactEnd(start, segmentSize, copied.ReadBuffered)
	if gap >= fork || pgformat.IntactEnd(start, segmentSize, original.ReadBuffered) < fork {
		return nil
	}
	missing := make([]byte, fork-gap)
	if !original.Read(gap, missing) {
		return original.Err
	}
	d.Host.Log.Info("completing a WAL segment whose stream has ended before the fork of its timeline",
		"timeline", h.Timeline, "from", gap, "to", fork)
	return d.overwriteChunk(Chunk{Timeline: h.Timeline, Start: gap, SegmentSize: segmentSize}, missing)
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
