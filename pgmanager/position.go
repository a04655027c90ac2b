package pgmanager

import (
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

// fillPosition sets the fields of o that describe the end of the local WAL, its timeline, and the state of replay.
func (m *Monitor) fillPosition(o *Observation, r observedRow) error {
	if !o.InRecovery {
		o.Position, o.Settled = o.CurrentLSN, true
		o.Flushed = fsm.WALPosition{Timeline: o.Timeline, LSN: r.flush}
		const pageSize, longHeaderSize = 8192, 40 // The insert position skips the header of a page without records.
		if r.flush%pageSize == 0 && o.InsertLSN <= r.flush+longHeaderSize {
			o.InsertLSN = r.flush
		}
		return nil
	}
	// ReceiveLSN starts at the beginning of a segment, which may be before ReplayLSN.
	o.Position = max(o.ReceiveLSN, o.ReplayLSN)
	kind, event, _ := strings.Cut(r.startup, " ")
	o.Settled = event == "RecoveryWalStream" || event == "RecoveryRetrieveRetryInterval"
	if r.replayed != nil {
		o.Replayed = *r.replayed
	}
	if r.delay != nil {
		o.ReplayDelay = *r.delay
	}
	switch {
	case o.ReplayPaused:
		o.ReplayWaits = "replay was paused with pg_wal_replay_pause()"
	case event == "RecoveryApplyDelay":
		o.ReplayWaits = "recovery_min_apply_delay is " + o.ReplayDelay
	case kind == "Lock", strings.HasPrefix(kind, "Buffer"), strings.HasPrefix(event, "RecoveryConflict"):
		o.ReplayWaits = "queries on the standby conflict with recovery"
	}
	o.Torn = o.Receiver != nil && o.Receiver.StartLSN > o.ReplayLSN && o.Receiver.FlushedLSN <= o.Receiver.StartLSN
	newest := max(r.checkpoint, r.minRecovery)
	if o.Receiver != nil {
		newest = max(newest, o.Receiver.Timeline)
	} else {
		// pg_control records a new timeline late, and no walreceiver reports one, so look at the files in pg_wal.
		newest = max(newest, m.wal.NewestTimeline(o.Position, r.segmentSize))
	}
	o.newestTimeline, o.segmentSize = newest, r.segmentSize
	h, err := m.wal.ReadHistory(newest)
	if err != nil {
		return err
	}
	o.Timeline = h.TimelineAt(o.Position)
	flushed := o.ReceiveLSN
	if o.Receiver != nil { // The walreceiver's position and timeline were read together.
		flushed = o.Receiver.FlushedLSN
	} else {
		// ReceiveLSN has no timeline. In a promotion, it can end in an incomplete record beyond the new fork point.
		flushed = host.FlushRecord{Timeline: h.TimelineAt(o.ReplayLSN), LSN: flushed}.LimitTo(h)
	}
	if flushed != 0 {
		o.Flushed = fsm.WALPosition{Timeline: h.TimelineAt(flushed), LSN: flushed}
	}
	return nil
}
