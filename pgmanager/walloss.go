package pgmanager

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgwal"
)

// lossDetector records the latest checkpoint and flush position of the data directory in the local state. It uses these
// records to detect lost WAL, for example after the directory was replaced by an older copy of itself.
type lossDetector struct {
	host  *host.Host
	state *host.StateStore

	checkpointWrite chan struct{} // holds one token while trackCheckpoint writes
	flushWrite      chan struct{} // holds one token while recordFlushed writes; the token guards flushedAt
	flushedAt       time.Time     // when recordFlushed last began to write
}

// trackCheckpoint records the LSN of the latest checkpoint in the node's local state. Only a clone or a rewind
// legitimately moves that LSN backwards. If it has moved backwards otherwise, the data directory was replaced by an
// older copy, such as a file system snapshot. That copy may be missing commits that this node has acknowledged, so
// trackCheckpoint flags it. The flag is cleared when the server has caught up with a primary, or when the original
// directory is put back.
func (d *lossDetector) trackCheckpoint(o Observation, checkpoint fsm.LSN) error {
	l, err := d.state.Read()
	if err != nil || l.IsBroken() { // A rewound server catches up before its rewind is marked as finished.
		return err
	}
	isOriginalRestored := false
	if l.IsOlderCopy && l.OlderCopyID != "" && checkpoint >= l.Checkpoint && !l.WasShortenedOn(o.Flushed.Timeline) {
		now := d.directoryIdentity()
		isOriginalRestored = now != "" && now != l.OlderCopyID && (l.DirectoryID == "" || now == l.DirectoryID)
	}
	switch {
	case !l.IsOlderCopy && checkpoint == l.Checkpoint, l.IsOlderCopy && !isOriginalRestored &&
		!observationProvesCompleteWAL(l, o):
		return nil
	case !l.IsOlderCopy && checkpoint < l.Checkpoint:
		d.host.Log.Warn("the data directory was replaced by an older copy: its checkpoint is behind the last one "+
			"recorded on this node, so committed transactions may be missing here",
			"checkpoint", checkpoint.String(), "before", l.Checkpoint.String())
		err := d.state.Update(func(l *host.LocalState) error {
			l.IsOlderCopy, l.OlderCopyID = true, d.directoryIdentity()
			return nil
		})
		return errutil.Wrap(err, "could not record that the data directory is an older copy")
	}
	select {
	case d.checkpointWrite <- struct{}{}:
		go func() { // A slow disk must not make a healthy server seem unresponsive.
			defer func() { <-d.checkpointWrite }()
			err := d.state.Update(func(now *host.LocalState) error {
				// Skip the update if the directory has been replaced in the meantime.
				if now.Checkpoint == l.Checkpoint && now.IsOlderCopy == l.IsOlderCopy {
					now.Checkpoint = checkpoint
					now.IsOlderCopy = false
					now.OlderCopyID = ""
					now.DirectoryID = d.directoryIdentity()
				}
				return nil
			})
			if err != nil { // An older copy would only be detected later, so the server keeps running.
				d.host.Log.Warn("could not record the data directory's WAL position; Matriarch may not notice if the "+
					"directory is replaced by an older copy", "error", err)
			}
		}()
	default:
	}
	return nil
}

// detectHotCopy flags the data directory as possibly missing commits if it was copied from a server that was not shut
// down. The original server may have acknowledged commits after the copy was taken, even if both directories have the
// same latest checkpoint. A copy of a cleanly stopped server is not flagged: it is an ordinary move to another disk or
// host.
func (d *lossDetector) detectHotCopy(ctx context.Context, l host.LocalState) error {
	current := d.directoryIdentity()
	if current == "" || current == l.DirectoryID {
		return nil
	}
	isHotCopy := false
	if l.DirectoryID != "" {
		c, err := d.host.ControlData(ctx)
		if err != nil {
			return err
		}
		isHotCopy = !c.Clean()
		if !isHotCopy && c.Checkpoint < l.Checkpoint {
			return nil // trackCheckpoint will mark this directory. Keep the identity of the original directory.
		}
	}
	return d.state.Update(func(l *host.LocalState) error {
		switch {
		case isHotCopy:
			d.host.Log.Warn("the data directory was copied from a running server: " +
				"this node is excluded from failover elections until it has caught up with a primary")
			l.IsOlderCopy, l.OlderCopyID = true, current
		case !l.IsOlderCopy:
			l.DirectoryID = current
		}
		return nil
	})
}

// directoryIdentity returns the birth time of the PG_VERSION file, or "" if it is unknown. The time distinguishes a
// data directory from its copies, wherever they are moved: PG_VERSION is written once, and a copied file has a new
// birth time.
func (d *lossDetector) directoryIdentity() (id string) {
	_ = d.host.Account.Do(func() error { // After an error the identity stays unknown.
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, d.host.DataPath("PG_VERSION"), 0, unix.STATX_BTIME, &st)
		if err == nil && st.Mask&unix.STATX_BTIME != 0 {
			id = fmt.Sprintf("%d.%09d", st.Btime.Sec, st.Btime.Nsec)
		}
		return err
	})
	return id
}

// flushRecordInterval is the minimum time between two writes of the WAL flush position to the local state.
const flushRecordInterval = 900 * time.Millisecond

// detectShortenedPrimary flags the data directory as missing commits if the primary now has less WAL than it once
// flushed on the same timeline. The flag is saved before the method returns. The server is about to write different
// records at the lost positions, and after that the loss could no longer be detected.
func (d *lossDetector) detectShortenedPrimary(o Observation) error {
	l, err := d.state.Read()
	if err != nil || o.InRecovery || o.Flushed.LSN == 0 {
		return err
	}
	if o.Flushed.Timeline != l.Flushed.Timeline || o.Flushed.LSN >= l.Flushed.LSN {
		return nil
	}
	d.host.Log.Warn("the primary restarted with less WAL than it had flushed before: committed transactions may be "+
		"missing on this node",
		"flushed", o.Flushed.LSN.String(), "before", l.Flushed.LSN.String())
	return d.state.Update(func(l *host.LocalState) error {
		l.IsOlderCopy = true
		l.ShortenedEpoch = l.Lineage[o.Flushed.Timeline]
		l.Flushed.LSN = o.Flushed.LSN
		return nil
	})
}

// recordFlushed saves the observed WAL flush position in the local state. It writes in the background, because a slow
// disk must not make a healthy server seem unresponsive. An outdated position is still a valid lower bound.
func (d *lossDetector) recordFlushed(o Observation) {
	l, err := d.state.Read()
	if err != nil || o.Flushed.LSN == 0 {
		return
	}
	old, next := l.Flushed, l.Flushed
	if o.hasAllWAL() {
		next.BootID = pgwal.BootID()
	}
	isLater := o.Flushed.Timeline > old.Timeline || o.Flushed.Timeline == old.Timeline && o.Flushed.LSN > old.LSN
	if isLater || observationProvesCompleteWAL(l, o) {
		next.Timeline, next.LSN = o.Flushed.Timeline, o.Flushed.LSN
	}
	select {
	case d.flushWrite <- struct{}{}:
	default:
		return
	}
	if next == old || time.Since(d.flushedAt) < flushRecordInterval {
		<-d.flushWrite
		return
	}
	d.flushedAt = time.Now()
	go func() {
		defer func() { <-d.flushWrite }()
		if err := d.state.SaveFlushUpdate(host.FlushUpdate{Revision: l.Revision, Record: next}); err != nil {
			d.host.Log.Warn("could not record the flush position of the WAL; Matriarch may not notice if recent WAL "+
				"is lost", "error", err)
		}
	}()
}

// awaitWrites waits for the background writes of the local state, and closes flushed.json. Each wait has a timeout,
// because the disk may hang.
func (d *lossDetector) awaitWrites() {
	for _, write := range []chan struct{}{d.checkpointWrite, d.flushWrite} {
		select {
		case write <- struct{}{}:
			if write == d.flushWrite {
				d.state.CloseFlushFile()
			}
			<-write
		case <-time.After(host.ObserveTimeout):
		}
	}
}

// observationProvesCompleteWAL reports whether the observation proves that the data directory has all WAL of its group.
// A standby that has caught up has all WAL, and so has an elected primary. A primary in maintenance mode proves
// nothing, because an operator may have started it from any data. Neither does a primary that is known to have lost
// WAL.
func observationProvesCompleteWAL(l host.LocalState, o Observation) bool {
	return o.hasAllWAL() && (o.InRecovery || l.MaintenanceIndex == 0 && !l.WasShortenedOn(o.Flushed.Timeline))
}
