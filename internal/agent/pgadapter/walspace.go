package pgadapter

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
)

const (
	walTrimTimeout = 30 * time.Second
	maxWALRate     = 1 << 30 // bytes per second
	// minFreeSpace is enough for a full disk to count as healthy again.
	minFreeSpace = 3 * decide.DiskLow
)

// walTrimmer keeps the WAL that is retained for absent members from filling the disk. It removes the files itself,
// because PostgreSQL does that only at a checkpoint, which a group with full disks cannot write.
type walTrimmer struct {
	server
	jobs      *jobwatch.Tracker
	isRunning atomic.Bool
}

// notify starts a check in the background, unless one is running. It never blocks.
func (w *walTrimmer) notify(ctx context.Context, g fsm.Group, o pgmanager.Observation) {
	if !o.Reachable || g.Maintenance != nil || !w.isRunning.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer w.isRunning.Store(false)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), walTrimTimeout)
		defer cancel()
		space, err := w.pg.WAL.MeasureSpace()
		if err == nil && space.Free < lowSpaceOf(space) {
			err = w.trim(ctx, space)
			// A large disk can stay low for months, so the next check waits for as long as the space must last.
			poll.Sleep(ctx, time.Duration(min(space.Free/maxWALRate, 10))*time.Second)
		}
		w.jobs.Record(fsm.JobWALSpace, err)
	}()
}

// lowSpaceOf returns the free space below which retained WAL has to yield.
func lowSpaceOf(space pgwal.Space) int64 { return max(space.Size/10, 4*decide.DiskLow) }

// trim removes the oldest of the segments that only absent members may need. It stops once the disk is no longer low,
// or has enough to work with and more free space than the others take.
func (w *walTrimmer) trim(ctx context.Context, space pgwal.Space) error {
	control, err := w.pg.Host.ControlData(ctx) // A slot that is created later begins after this checkpoint.
	if err != nil {
		return err
	}
	o := w.pg.Monitor.Observe(ctx)
	if !o.Reachable {
		return nil
	}
	names, err := w.pg.WAL.ListArchived(findNeededLSN(control.Redo, o.Slots), control.SegmentSize)
	count, size := 0, int64(control.SegmentSize)
	for ; count < len(names); count++ {
		free, left := space.Free+int64(count)*size, int64(len(names)-count)*size
		if free >= min(lowSpaceOf(space), max(left, minFreeSpace)) {
			break
		}
	}
	if count == 0 {
		return err
	}
	w.log.Warn("removing old WAL because its disk is nearly full; a member that needs it will use the archive, or "+
		"be cloned", "first", names[0], "last", names[count-1], "free_mb", space.Free>>20)
	return w.pg.WAL.RemoveSegments(names[:count])
}

// findNeededLSN returns the position from which crash recovery, connected members and all other consumers need WAL.
func findNeededLSN(redo fsm.LSN, slots []pgmanager.Slot) fsm.LSN {
	for _, s := range slots {
		isOfAbsentMember := s.Type == "physical" && !s.Active && strings.HasPrefix(s.Name, pgformat.SlotPrefix)
		if !isOfAbsentMember && s.RestartLSN != 0 {
			redo = min(redo, s.RestartLSN)
		}
	}
	return redo
}
