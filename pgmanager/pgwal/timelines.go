package pgwal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// placeholderHistory is the content of a history file that only reserves a timeline's number. It has no entries, so no
// standby follows that timeline.
const placeholderHistory = "# not a timeline of this server: its number is in use elsewhere\n"

// ReserveTimelines keeps the next promotion from choosing any of the given timeline numbers, which the caller must pass
// in ascending order. PostgreSQL skips a number whose history file exists, so ReserveTimelines writes a placeholder
// history file for each timeline that has no file. Standbys of the promoted server will also request each of these
// files.
func (d *Dir) ReserveTimelines(timelines []fsm.Timeline) error {
	for _, tl := range timelines {
		path := d.Host.WALPath(pgformat.HistoryName(tl))
		if d.Host.Exists(path) {
			continue
		}
		if err := d.Host.ReplaceFile(path, []byte(placeholderHistory)); err != nil {
			return fmt.Errorf("could not write the history file that reserves timeline %d: %w", tl, err)
		}
	}
	return nil
}

// RemoveReservations removes the placeholder history files that are newer than every real timeline. Otherwise a
// starting server would choose a placeholder as the latest timeline, and fail because it is not a child of the server's
// timeline.
func (d *Dir) RemoveReservations() error {
	entries, err := d.listFiles()
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(entries) { // by name, so by number
		if _, ok := pgformat.ParseHistoryName(e.Name()); !ok {
			continue
		}
		path := d.Host.WALPath(e.Name())
		b, err := d.Host.ReadConfFile(path)
		if err != nil || string(b) != placeholderHistory {
			return err
		}
		if err := d.Host.RemoveFile(path); err != nil {
			return err
		}
	}
	return nil
}

// RemoveFilesOfKilledPromotion removes the segment and the history file that a promotion has created, if the server was
// killed before it wrote any WAL on the new timeline. The server must be stopped. That segment only copies WAL of the
// former timeline, but recovery would use both files as soon as another server chose the same timeline number.
//
// A new timeline's segment without a history file is removed unread, because PostgreSQL makes that file durable before
// it writes or receives WAL on the timeline.
func (d *Dir) RemoveFilesOfKilledPromotion(c pgformat.ControlData, l host.LocalState) error {
	lastUsed := max(c.LastTimeline(), l.Flushed.Timeline)
	newest := d.NewestTimeline(math.MaxUint64, c.SegmentSize)
	_, isRecorded := l.Lineage[newest]
	if newest > lastUsed && !isRecorded && d.isTimelineEmpty(newest, c.SegmentSize) {
		name := pgformat.HistoryName(newest)
		d.Host.Log.Info("removing the history file of an interrupted promotion", "file", name)
		if err := d.Host.RemoveFile(d.Host.WALPath(name)); err != nil {
			return err
		}
	}
	entries, err := d.listFiles()
	if err != nil {
		return err
	}
	for _, e := range entries {
		tl, _, isSegment := pgformat.ParseSegmentName(e.Name(), c.SegmentSize)
		if !isSegment || tl <= lastUsed || d.hasHistory(tl) {
			continue
		}
		d.Host.Log.Info("removing the WAL segment of an interrupted promotion", "segment", e.Name())
		if err := d.Host.RemoveFile(d.Host.WALPath(e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// isTimelineEmpty reports whether the segments of a timeline have only zero bytes after its fork point, as a promotion
// creates them.
func (d *Dir) isTimelineEmpty(tl fsm.Timeline, segmentSize uint64) bool {
	h, historyErr := d.ReadHistory(tl)
	entries, err := d.listFiles()
	if historyErr != nil || err != nil || len(h.Entries) == 0 {
		return false
	}
	fork := h.Entries[len(h.Entries)-1].End
	for _, e := range entries {
		timeline, start, isSegment := pgformat.ParseSegmentName(e.Name(), segmentSize)
		if !isSegment || timeline != tl {
			continue
		}
		segment, err := d.Host.Account.ReadFile(d.Host.WALPath(e.Name()), MaxSegmentSize)
		afterFork := segment[min(max(fork, start)-start, fsm.LSN(len(segment))):]
		if err != nil || slices.ContainsFunc(afterFork, func(b byte) bool { return b != 0 }) {
			return false
		}
	}
	return true
}

// hasHistory reports whether pg_wal has the history file of a timeline, or may have it.
func (d *Dir) hasHistory(tl fsm.Timeline) bool {
	_, err := d.Host.Account.Stat(d.Host.WALPath(pgformat.HistoryName(tl)))
	return !errors.Is(err, fs.ErrNotExist)
}

// FindAbandonedTimeline returns an abandoned timeline that may block a standby until the standby is restarted, or 0. A
// timeline is abandoned if it has a history file in pg_wal, its number lies between the standby's timeline and the
// primary's, and it is not an ancestor of the primary's timeline.
//
// Once a running standby has chosen such a timeline as its recovery target, it cannot switch to the primary's. After a
// restart it chooses the timeline with the newest history file. A restart therefore helps only if that file is the
// primary's, and otherwise the result is 0.
func (d *Dir) FindAbandonedTimeline(own, primary fsm.Timeline) fsm.Timeline {
	ancestors := func(tl fsm.Timeline) []pgformat.HistoryEntry {
		h, _ := d.ReadHistory(tl) // An unreadable file is no reason for a restart.
		return h.Entries
	}
	if primary <= own+1 {
		return 0
	}
	kept := ancestors(primary)
	if len(kept) == 0 || len(ancestors(primary+1)) > 0 {
		return 0
	}
	// The loop runs over the files and not over the range of numbers, because another node reported the primary's
	// timeline and it may be huge.
	files, _ := d.listFiles()
	for _, file := range files {
		tl, isHistory := pgformat.ParseHistoryName(file.Name())
		if !isHistory || tl <= own || tl >= primary {
			continue
		}
		isAncestor := slices.ContainsFunc(kept, func(e pgformat.HistoryEntry) bool { return e.Timeline == tl })
		if !isAncestor && len(ancestors(tl)) > 0 {
			return tl
		}
	}
	return 0
}

// RecreateShortTimelineSegments runs on a primary, and recreates the WAL segment file of each timeline that began and
// ended within a single segment. With archive_mode on, a promotion renames that file to .partial, but a walsender needs
// it under its original name. Without the file, a standby that has missed two promotions would wait forever.
//
// The content is copied from the newest timeline's segment, which begins with the same bytes. A hard link would be
// unsafe, because PostgreSQL would recycle the same file under both names.
func (d *Dir) RecreateShortTimelineSegments(ctx context.Context) error {
	var size uint64
	err := d.Sessions.WithPeriodicConn(ctx, "read wal_segment_size", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_size_bytes(current_setting('wal_segment_size'))").Scan(&size)
	})
	if err != nil {
		return err
	}
	h, err := d.ReadHistory(d.NewestTimeline(math.MaxUint64, size))
	if err != nil {
		return err
	}
	for i, e := range h.Entries {
		start := e.End - e.End%fsm.LSN(size)
		if i == 0 || h.Entries[i-1].End <= start {
			continue
		}
		file := func(tl fsm.Timeline) string {
			return d.Host.WALPath(pgformat.SegmentName(tl, start, size))
		}
		from, to := file(h.TimelineAt(start+fsm.LSN(size))), file(e.Timeline)
		if d.Host.Exists(to) || !d.Host.Exists(from) {
			continue
		}
		b, err := d.Host.Account.ReadFile(from, MaxSegmentSize)
		if err == nil {
			clear(b[min(int(e.End-start), len(b)):])
			err = d.Host.ReplaceFile(to, b)
		}
		if err != nil {
			return fmt.Errorf("could not recreate the WAL segment of timeline %d for the standbys: %w", e.Timeline, err)
		}
	}
	return nil
}
