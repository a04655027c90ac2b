package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// archivedWAL reads the WAL of an unpacked backup from the same places as PostgreSQL's recovery will: first through the
// restore_command, and then from the backup's pg_wal.
type archivedWAL struct {
	host   *host.Host
	dir    string // the data directory of the unpacked backup
	source walSource
	size   uint64 // of a segment, in bytes

	history  pgformat.History
	timeline fsm.Timeline             // of the segment that was opened last
	opened   map[fsm.LSN]fsm.Timeline // the timeline of each opened segment, by the segment's start
}

func (w *archivedWAL) readHistory(ctx context.Context, timeline fsm.Timeline) error {
	w.history.Timeline = timeline
	if timeline == 1 {
		return nil
	}
	name := pgformat.HistoryName(timeline)
	file, err := w.openFile(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return message.Errorf("timeline history file %s is missing from the archive:"+
			"\nHINT: run 'matriarch backup verify'", name)
	} else if err != nil {
		return err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, host.MaxConfSize+1))
	if err != nil {
		return err
	} else if len(content) > host.MaxConfSize {
		return fmt.Errorf("timeline history file %s is longer than %d bytes", name, host.MaxConfSize)
	}
	w.history, err = pgformat.ParseHistory(timeline, content)
	return err
}

// endsAtFork reports whether the last opened WAL segment ends early because of a timeline switch. That is the case if
// the history switches from the segment's timeline to a newer one at or before endLSN. It happens when the archive is
// missing the newer timeline's first segment, so that the parent timeline's segment was read in its place.
func (w *archivedWAL) endsAtFork(endLSN fsm.LSN) bool {
	return slices.ContainsFunc(w.history.TimelinesBefore(endLSN+1), func(t fsm.Timeline) bool { return t > w.timeline })
}

// openSegment opens the WAL segment that begins at start. Like PostgreSQL, it tries the newest timeline first, and
// never returns to a timeline older than that of the previous segment.
func (w *archivedWAL) openSegment(ctx context.Context, start fsm.LSN) (*os.File, error) {
	for _, timeline := range w.history.TimelinesBefore(start + fsm.LSN(w.size)) {
		if timeline < w.timeline {
			break
		}
		file, err := w.openFile(ctx, pgformat.SegmentName(timeline, start, w.size))
		if !errors.Is(err, fs.ErrNotExist) {
			w.timeline, w.opened[start] = timeline, timeline
			return file, err
		}
	}
	return nil, fs.ErrNotExist
}

// openFile opens a WAL file from the archive or from the backup's pg_wal, and returns fs.ErrNotExist if neither has it.
// A fetched file is unlinked at once, so that scanning the WAL needs disk space for only one segment.
func (w *archivedWAL) openFile(ctx context.Context, name string) (*os.File, error) {
	const exitMissing = 1
	h, path := w.host, filepath.Join(w.dir, host.WALDirName, "matriarch-scan.tmp")
	command := strings.ReplaceAll(h.WALClient, "%%", "%") + ` "$@"`
	stderr := &host.TailWriter{}
	fetch := host.Command{Args: []string{"-c", command, "sh", string(w.source), name, path}}
	_, err := h.Execute(ctx, "/bin/sh", fetch, host.CancelGrace, stderr)
	switch exit, exited := errors.AsType[*exec.ExitError](err); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case exited && exit.ExitCode() == exitMissing:
		if err := h.RemoveFile(path); err != nil {
			return nil, err
		}
		return h.Account.Open(filepath.Join(w.dir, host.WALDirName, name))
	case err != nil:
		return nil, fmt.Errorf("could not fetch %s: %s (%w)", name, stderr, err)
	}
	file, err := h.Account.Open(path)
	if err != nil {
		return nil, err
	}
	if err := h.RemoveFile(path); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// linkLastSegment lets a recovery that stops at end read its last WAL segment under the name of that position's
// timeline. If a later timeline begins in the segment, PostgreSQL fetches only the later timeline's file. At the
// promotion it nevertheless reads prepared transactions from the earlier one's (XlogReadTwoPhaseData in twophase.c).
//
// The link dangles until PostgreSQL has fetched the file. It must never be archived, so the caller must call the
// returned function after the server has stopped.
func (w *archivedWAL) linkLastSegment(end fsm.LSN) (unlink func() error, err error) {
	start, timeline := (end-1)/fsm.LSN(w.size)*fsm.LSN(w.size), w.history.TimelineAt(end)
	if w.opened[start] <= timeline {
		return func() error { return nil }, nil
	}
	h, dir := w.host, filepath.Join(w.dir, host.WALDirName)
	link := filepath.Join(dir, pgformat.SegmentName(timeline, start, w.size))
	unlink = func() error { // The final slash keeps SyncDir from blocking on a FIFO in place of pg_wal.
		return errors.Join(h.RemoveFile(link), h.Account.Do(func() error { return durable.SyncDir(dir + "/") }))
	}
	if err := unlink(); err != nil { // The backup may contain the segment's beginning under this name.
		return nil, err
	}
	fetched := pgformat.SegmentName(w.opened[start], start, w.size)
	return unlink, h.Account.Do(func() error { return os.Symlink(fetched, link) })
}
