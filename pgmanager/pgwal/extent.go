package pgwal

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// FindEnd returns the timeline and the position at which a standby's WAL ends, whether replayed or not. The walreceiver
// must have ended, because it flushes the received WAL when it exits.
func (d *Dir) FindEnd(p Progress) (_ fsm.Timeline, _ fsm.LSN, err error) {
	defer errutil.WrapResult(&err, "could not find the end of the WAL")
	f, err := d.openReader(p.Newest, p.SegmentSize)
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()
	h := f.history
	var probe [1]byte
	if h.Timeline > 1 && len(h.Entries) == 0 && !f.Read(p.ReplayLSN, probe[:]) && !f.Read(p.ReplayLSN-1, probe[:]) {
		return 0, 0, fmt.Errorf("the history file of timeline %d is missing from pg_wal", h.Timeline)
	}
	end := pgformat.WALEnd(p.ReplayLSN, p.SegmentSize, f.Read)
	if f.Err != nil {
		return 0, 0, f.Err
	}
	return h.TimelineAt(end), end, nil
}

// CheckpointEnd returns the end of the shutdown checkpoint record that the control data names.
func (d *Dir) CheckpointEnd(control pgformat.ControlData) (fsm.LSN, error) {
	f, err := d.openTimeline(control.Timeline, control.SegmentSize)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	end, ok := pgformat.RecordEnd(control.Checkpoint, control.SegmentSize, f.Read)
	if !ok {
		return 0, errors.Join(fmt.Errorf("no valid shutdown checkpoint record at %s", control.Checkpoint), f.Err)
	}
	return end, nil
}

// FindExtent collects evidence of how far a standby's WAL once reached, such as its flush position. The argument end is
// the end LSN of the last complete record. If the evidence points beyond that LSN, WAL is damaged or missing. The
// caller must wait for the walreceiver to exit before it reads the positions in p.
func (d *Dir) FindExtent(p Progress, end fsm.LSN) (fsm.WALExtent, error) {
	l, err := d.State.Read()
	if err != nil {
		return fsm.WALExtent{}, err
	}
	f, err := d.openReader(p.Newest, p.SegmentSize)
	if err != nil {
		return fsm.WALExtent{}, fmt.Errorf("could not check the end of the WAL: %w", err)
	}
	defer f.Close()
	scanner := pgformat.NewWALScanner(end, p.SegmentSize, f.Read)
	extent := scanner.FindExtent()
	extent.Expected = max(p.ReceiveLSN, l.Flushed.LimitTo(f.history))
	// A postmaster that has streamed up to the end knows its flush position exactly, so an ordinary failover needs no
	// search. The start of a segment is only the position at which streaming was requested.
	if hasStreamedToEnd := p.ReceiveLSN >= end && p.ReceiveLSN%f.Size != 0; !hasStreamedToEnd {
		extent.Expected = max(extent.Expected, f.findRecordsAfterGap(scanner, max(end, extent.Partial), l.Flushed))
	}
	if f.Err != nil {
		return fsm.WALExtent{}, fmt.Errorf("could not check the end of the WAL: %w", f.Err)
	}
	return extent, nil
}

// findRecordsAfterGap looks for valid WAL records beyond the point where the readable WAL ends, which is the argument
// intact. Such records show that the WAL in between is damaged. The result is their end LSN, or 0.
//
// Records in a later segment prove damage, because PostgreSQL syncs a segment before it writes the next. Records in the
// same segment prove damage only if the host has not rebooted, because a power failure can leave a harmless gap in WAL
// that was never flushed or acknowledged. The search is skipped if the standby has never caught up with its primary,
// because pg_rewind can leave gaps when it copies a segment that the source is still writing.
func (f *timelineReader) findRecordsAfterGap(
	scanner pgformat.WALScanner, intact fsm.LSN, record host.FlushRecord,
) fsm.LSN {
	const searchLimit = 16 << 20 // bytes of each segment
	if record.BootID == "" {
		return 0
	}
	entries, _ := f.dir.listFiles() // Without a listing there is no evidence.
	for _, entry := range slices.Backward(entries) {
		_, start, ok := pgformat.ParseSegmentName(entry.Name(), uint64(f.Size))
		var head [16]byte
		if !ok || start <= intact || !f.Read(start, head[:]) || !pgformat.SegmentUsed(head[:], start) {
			continue
		}
		if found := scanner.FindRecordsBehindGap(f.history, start, start+min(f.Size, searchLimit)); found != 0 {
			return found
		}
	}
	if record.BootID != BootID() {
		return 0
	}
	return scanner.FindRecordsBehindGap(f.history, intact, min(intact-intact%f.Size+f.Size, intact+searchLimit))
}

// Summary describes the WAL in a data directory.
type Summary struct {
	SystemID string
	History  pgformat.History // of the newest timeline that has begun
	End      fsm.LSN          // of the last complete record
	Extent   fsm.WALExtent
	// LastCommit is a position after which the WAL has no commit of a client.
	LastCommit fsm.LSN
}

// Summarize returns the timeline history, the end and the last commit of the WAL in pg_wal. It reads the files
// directly, so the server need not run. It fails if there is no usable data directory.
func (d *Dir) Summarize(ctx context.Context) (Summary, error) {
	const commitSearchLimit = 32 << 20 // bytes
	// The saved flush position is read before the WAL, because a running server advances both.
	l, err := d.State.Read()
	if err != nil {
		return Summary{}, err
	}
	if l.IsBroken() {
		return Summary{}, host.ErrUnfinished
	}
	c, err := d.Host.ControlData(ctx)
	if err != nil {
		return Summary{}, err
	}
	f, err := d.openReader(c.LastTimeline(), c.SegmentSize)
	if err != nil {
		return Summary{}, fmt.Errorf("could not read the WAL: %w", err)
	}
	defer f.Close()
	s := Summary{SystemID: c.SystemID, History: f.history, End: pgformat.WALEnd(c.Checkpoint, c.SegmentSize, f.Read)}
	scanner := pgformat.NewWALScanner(s.End, c.SegmentSize, f.Read)
	s.Extent, s.LastCommit = scanner.FindExtent(), scanner.FindLastCommit(commitSearchLimit)
	s.Extent.Expected = max(l.Flushed.LimitTo(f.history), c.Checkpoint+1) // The checkpoint record must be complete.
	if _, running := d.Host.Postmaster.Running(); !running {
		afterGap := f.findRecordsAfterGap(scanner, max(s.End, s.Extent.Partial), l.Flushed)
		s.Extent.Expected = max(s.Extent.Expected, afterGap)
	}
	if f.Err != nil {
		return Summary{}, fmt.Errorf("could not read the WAL: %w", f.Err)
	}
	return s, nil
}

// BootID returns the kernel's random ID of the current boot, or "" if it cannot be read.
var BootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})
