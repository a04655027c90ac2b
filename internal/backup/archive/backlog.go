package archive

import (
	"context"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
)

// maintainBacklog runs until ctx ends. It marks local WAL files as archived once the group's primary has archived them,
// so that PostgreSQL can recycle them. It also periodically measures the WAL that still waits for archiving.
func (a *Archiver) maintainBacklog(ctx context.Context) {
	due := time.NewTimer(poll.UntilMultiple(checkInterval))
	defer due.Stop()
	var last fsm.Archived
	for {
		changed := a.nextChange()
		s := a.cfg.State()
		g := s.Groups[s.Nodes[a.cfg.Self].Group]
		if g.Archived != last {
			last = g.Archived
			a.releaseArchived(ctx, g)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-due.C:
			a.NotifyStateChanged() // A file's verdict also depends on the local state and on the configuration file.
			a.measureBacklog()
			due.Reset(poll.UntilMultiple(checkInterval))
		}
	}
}

func (a *Archiver) measureBacklog() {
	u, err := a.cfg.WAL.Unarchived()
	a.cfg.Jobs.Record(fsm.JobArchiveBacklog, err)
	if err != nil {
		a.cfg.Log.Warn("could not measure the WAL that is waiting to be archived", "error", err)
		return
	}
	a.withLock(func() { a.backlog = u })
}

// releaseArchived marks the local WAL files that the primary has archived as .done in archive_status. It skips the file
// of the running archive_command, which PostgreSQL marks itself.
func (a *Archiver) releaseArchived(ctx context.Context, g fsm.Group) {
	size, err := a.segmentSize(ctx)
	var u pgwal.Unarchived
	if err == nil {
		u, err = a.cfg.WAL.Unarchived()
	}
	if err == nil {
		a.mu.Lock()
		busy := a.currentFile
		a.mu.Unlock()
		err = a.cfg.WAL.MarkArchived(slices.DeleteFunc(u.Names, func(name string) bool {
			f, err := pgformat.ParseWALFileName(name, size)
			_, all := g.InHistory(f)
			return err != nil || name == busy || !all || !g.Archived.Has(f.Timeline, f.End)
		}))
	}
	a.cfg.Jobs.Record(fsm.JobArchiveStatus, err)
	if err != nil && ctx.Err() == nil {
		a.cfg.Log.Warn("could not mark archived WAL files as done in archive_status; they stay in pg_wal "+
			"for now", "error", err)
	}
}

// Backlog returns the latest measurement of the WAL files on this node that wait to be archived.
func (a *Archiver) Backlog() pgwal.Unarchived {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.backlog
}
