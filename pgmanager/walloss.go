package pgmanager

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// FlushRecord is the node's own evidence of how much WAL its data directory must hold. A clone, a rewind, a restore and
// TrimWAL clear it.
type FlushRecord struct {
	// Timeline and LSN are the highest flush position that was observed.
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      fsm.LSN      `json:"lsn,omitempty"`
	// Boot is the kernel's boot id when the server last had all WAL of its group. Until the next boot no write can have
	// been lost in a power cut, so a gap in the WAL is damage. It is empty until the server has caught up once.
	Boot string `json:"boot,omitempty"`
}

// flushRecordInterval is the shortest time between two writes of the FlushRecord.
const flushRecordInterval = 900 * time.Millisecond

// bootID identifies this boot of the host. It is empty if the kernel does not reveal it.
var bootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})

// isProvedCompleteBy reports whether o proves that the data directory has all WAL of its group. An elected primary has
// that by definition. A primary that was started by hand was not elected, and may have been started from any data.
func (l Local) isProvedCompleteBy(o Observation) bool {
	return o.complete() && (o.InRecovery || l.Free == 0 && !l.wasShortenedOn(o.Flushed.Timeline))
}

// wasShortenedOn reports whether a primary ran on the timeline with less WAL than it had flushed before. Two data
// directories may then each hold commits that the other does not have, so neither is complete.
func (l Local) wasShortenedOn(timeline fsm.Timeline) bool {
	return !l.ShortenedEpoch.IsZero() && l.ShortenedEpoch == l.Lineage[timeline]
}

// detectShortenedPrimary marks the data directory as older if a primary has less WAL than it once flushed on the same
// timeline. The mark must be durable, because the server is about to write other records at the same positions.
func (m *Manager) detectShortenedPrimary(o Observation) error {
	l, err := m.Local()
	if err != nil || o.InRecovery || o.Flushed.LSN == 0 {
		return err
	}
	if o.Flushed.Timeline != l.Flushed.Timeline || o.Flushed.LSN >= l.Flushed.LSN {
		return nil
	}
	m.log.Warn("the primary was started with less WAL than it had before",
		"flushed", o.Flushed.LSN.String(), "before", l.Flushed.LSN.String())
	return m.change(func(l *Local) error {
		l.Older, l.ShortenedEpoch, l.Flushed.LSN = true, l.Lineage[o.Flushed.Timeline], o.Flushed.LSN
		return nil
	})
}

// recordFlushed advances the FlushRecord. It writes in the background, because a slow disk must not make a healthy
// server seem silent. A record that is out of date is still a valid lower bound.
func (m *Manager) recordFlushed(o Observation) {
	l, err := m.Local()
	if err != nil || o.Flushed.LSN == 0 {
		return
	}
	old, next := l.Flushed, l.Flushed
	if o.complete() {
		next.Boot = bootID()
	}
	isLater := o.Flushed.Timeline > old.Timeline || o.Flushed.Timeline == old.Timeline && o.Flushed.LSN > old.LSN
	if isLater || l.isProvedCompleteBy(o) {
		next.Timeline, next.LSN = o.Flushed.Timeline, o.Flushed.LSN
	}
	select {
	case m.flushedWrite <- struct{}{}:
	default:
		return
	}
	if next == old || time.Since(m.flushedAt) < flushRecordInterval {
		<-m.flushedWrite
		return
	}
	m.flushedAt = time.Now()
	go func() {
		defer func() { <-m.flushedWrite }()
		if err := m.saveFlushUpdate(flushUpdate{l.Revision, next}); err != nil {
			m.log.Warn("could not record the flush position of the WAL", "error", err)
		}
	}()
}

// WALExtent collects a standby's evidence of damaged or missing WAL. end is the end of the last complete record.
// The walreceiver must have ended before o was observed.
func (m *Manager) WALExtent(o Observation, end fsm.LSN) (fsm.WALExtent, error) {
	l, err := m.Local()
	if err != nil {
		return fsm.WALExtent{}, err
	}
	f, err := m.openWAL(o.newest, o.segmentSize)
	if err != nil {
		return fsm.WALExtent{}, fmt.Errorf("check the end of the WAL: %w", err)
	}
	defer f.close()
	scanner := pgconf.NewWALScanner(end, o.segmentSize, f.read)
	extent := scanner.FindExtent()
	extent.Expected = max(o.ReceiveLSN, l.Flushed.limitTo(f.history))
	// A postmaster that has streamed up to the end knows its flush position exactly, so an ordinary failover needs no
	// search. The start of a segment is only the position at which streaming was requested.
	if hasStreamedToEnd := o.ReceiveLSN >= end && o.ReceiveLSN%f.size != 0; !hasStreamedToEnd {
		extent.Expected = max(extent.Expected, f.findRecordsAfterGap(scanner, max(end, extent.Partial), l.Flushed))
	}
	if f.err != nil {
		return fsm.WALExtent{}, fmt.Errorf("check the end of the WAL: %w", f.err)
	}
	return extent, nil
}

// limitTo returns the recorded position, or the fork if the history left the recorded timeline before that position.
func (r FlushRecord) limitTo(h pgconf.History) fsm.LSN {
	for _, e := range h.Entries {
		if e.Timeline >= r.Timeline {
			return min(r.LSN, e.End)
		}
	}
	return r.LSN
}

// findRecordsAfterGap returns the end of valid records behind the intact WAL that prove damage, or 0.
//
// PostgreSQL syncs a segment before it writes the next, so a record in a later segment always proves damage. Within
// one segment a power cut can leave the same pattern in WAL that was never flushed or confirmed. So can pg_rewind,
// which copies segments while the source writes them.
func (f *walFiles) findRecordsAfterGap(scanner pgconf.WALScanner, intact fsm.LSN, record FlushRecord) fsm.LSN {
	const searchLimit = 16 << 20 // bytes of each segment
	if record.Boot == "" {
		return 0
	}
	entries, _ := f.m.os.ReadDir(filepath.Join(f.m.cfg.DataDir, walDir)) // Without a listing there is no evidence.
	for _, entry := range slices.Backward(entries) {
		_, start, ok := pgconf.ParseSegmentName(entry.Name(), uint64(f.size))
		var head [16]byte
		if !ok || start <= intact || !f.read(start, head[:]) || !pgconf.SegmentUsed(head[:], start) {
			continue
		}
		if found := scanner.FindRecordsBehindGap(f.history, start, start+min(f.size, searchLimit)); found != 0 {
			return found
		}
	}
	if record.Boot != bootID() {
		return 0
	}
	return scanner.FindRecordsBehindGap(f.history, intact, min(intact-intact%f.size+f.size, intact+searchLimit))
}

// WALSummary describes the WAL in a data directory.
type WALSummary struct {
	SystemID string
	History  pgconf.History // of the newest timeline that has a segment
	End      fsm.LSN        // of the last complete record
	Extent   fsm.WALExtent
	// LastCommit is a position after which the WAL has no commit of a client.
	LastCommit fsm.LSN
}

// SummarizeWAL reads the WAL from disk, so it works whether the server runs or not. It fails if there is no usable
// data directory.
func (m *Manager) SummarizeWAL(ctx context.Context) (WALSummary, error) {
	const commitSearchLimit = 32 << 20 // bytes
	l, err := m.Local()                // The record is read first, because a running server advances it.
	if err != nil {
		return WALSummary{}, err
	}
	if l.Broken() {
		return WALSummary{}, ErrUnfinished
	}
	c, err := m.ControlData(ctx)
	if err != nil {
		return WALSummary{}, err
	}
	f, err := m.openWAL(c.LastTimeline(), c.SegmentSize)
	if err != nil {
		return WALSummary{}, fmt.Errorf("read the WAL: %w", err)
	}
	defer f.close()
	s := WALSummary{SystemID: c.SystemID, History: f.history, End: pgconf.WALEnd(c.Checkpoint, c.SegmentSize, f.read)}
	scanner := pgconf.NewWALScanner(s.End, c.SegmentSize, f.read)
	s.Extent, s.LastCommit = scanner.FindExtent(), scanner.FindLastCommit(commitSearchLimit)
	s.Extent.Expected = max(l.Flushed.limitTo(f.history), c.Checkpoint+1) // The checkpoint record must be complete.
	if _, running := m.RunningPostmaster(); !running {
		afterGap := f.findRecordsAfterGap(scanner, max(s.End, s.Extent.Partial), l.Flushed)
		s.Extent.Expected = max(s.Extent.Expected, afterGap)
	}
	if f.err != nil {
		return WALSummary{}, fmt.Errorf("read the WAL: %w", f.err)
	}
	return s, nil
}

// openWAL opens the WAL along the history of the newest timeline that is known or has a segment.
func (m *Manager) openWAL(known fsm.Timeline, segmentSize uint64) (*walFiles, error) {
	h, err := m.history(max(known, m.newestSegment(math.MaxUint64, segmentSize)))
	return &walFiles{m: m, history: h, size: fsm.LSN(segmentSize)}, err
}
