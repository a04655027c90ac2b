package pastcopy

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/pgmanager/datadir"
	"matriarch/transport/rpc"
)

// reserve is the disk space, in bytes, that a copy leaves free for a running server on the same disk.
const reserve = 1 << 30

const (
	listHint = "\nHINT: choose a time after the oldest backup in 'matriarch backup list'"
	diskHint = "\nHINT: choose another disk with --dir"
)

// planSource chooses the backup of each group that has one from before the target. Only the restored coordinator shows
// which workers the cluster had at that time.
func planSource(s *fsm.State, target fsm.RestorePoint) (from fsm.Source, err error) {
	from = fsm.Source{
		Tool: s.Cluster.Settings.Backups.Tool, Name: s.JoinRepositoryNames(), Parts: map[fsm.GroupID]fsm.SourcePart{},
	}
	if target.Name != "" {
		from.Point = target.WALName()
	}
	for id, g := range s.Groups {
		b, ok := g.BackupFor(g.Backups.Catalog, target.From)
		if !ok || g.Retired && g.RetiredAt.Before(target.From) {
			continue
		}
		for _, r := range g.PastRestores {
			if target.At.After(r.To) && target.At.Before(r.From) {
				return from, message.Errorf("an earlier restore has discarded that time:" +
					"\nHINT: 'matriarch backup list' shows the period")
			}
		}
		from.Parts[id] = fsm.SourcePart{Backup: b.Label, Size: b.Size, Timeline: g.LastPromotion().Timeline}
	}
	return from, requireBackup(s, from, 0)
}

func requireBackup(s *fsm.State, from fsm.Source, id fsm.GroupID) error {
	if _, ok := from.Parts[id]; ok {
		return nil
	}
	return message.Errorf("%s has no usable backup from before that time:"+listHint, s.Label(id))
}

// checkRoom returns an error unless the backups of all groups fit into dir.
func checkRoom(dir string, from fsm.Source) error {
	need := int64(reserve)
	for _, part := range from.Parts {
		if part.Size <= 0 {
			return message.Errorf("cannot check the disk space: the size of backup %s is unknown:"+
				"\nHINT: make the backup program's list command print \"size\", and run 'matriarch backup verify'",
				part.Backup)
		}
		need += part.Size + part.Size/10 // The data may have grown since the backup.
	}
	free, err := datadir.FreeBytes(dir)
	if err == nil && free < need {
		err = message.Errorf("the copy needs %s in %s, but only %s are free:"+diskHint,
			progress.Size(need), dir, progress.Size(free))
	}
	return err
}

// watchRoom returns an error once half of the reserve in dir is used. The data may have grown since the backups, and
// replay retains some WAL.
func watchRoom(ctx context.Context, dir string) error {
	err := poll.Until(ctx, poll.Interval, func() (bool, error) {
		free, err := datadir.FreeBytes(dir)
		return free < reserve/2, err
	})
	if ctx.Err() != nil {
		return nil //nolint:nilerr // The copy has ended for another reason.
	}
	return cmp.Or(err, message.Errorf("the copy was ended, because the disk of %s is nearly full:"+diskHint, dir))
}

// archiveUpTo makes sure that a group's archive has all WAL up to a time. It returns where the archive ends.
func (c *Copy) archiveUpTo(ctx context.Context, id fsm.GroupID, to time.Time) (fsm.LSN, error) {
	g := c.State.Groups[id]
	primary, isOpen := c.State.Primary(id)
	switch {
	case !g.NeedsUnarchivedWAL(fsm.Restore{To: to}):
		return g.Archived.LSN, nil
	case !isOpen:
		return 0, message.Errorf("%s has no primary that could archive its WAL up to that time:"+
			"\nHINT: choose a time up to %s", c.State.Label(id), g.Archived.To.Format(time.RFC3339))
	}
	c.Printf("waiting for %s to archive its current WAL", primary.Name)
	end, err := c.archiveCurrentWAL(ctx, primary, g.Archived.LSN)
	if poll.IsStalled(err) {
		err = message.Errorf("%w:\nHINT: see 'matriarch status'", err)
	}
	if err != nil {
		return 0, fmt.Errorf("could not archive the current WAL: %w", err)
	}
	return end, nil
}

// archiveStallLimit is how long the end of an archive may stand still while a copy waits for it.
const archiveStallLimit = 5 * time.Minute

// archiveCurrentWAL makes a primary archive its WAL, and shows how far the archive has grown beyond start.
func (c *Copy) archiveCurrentWAL(ctx context.Context, primary fsm.Node, start fsm.LSN) (end fsm.LSN, err error) {
	var archived atomic.Int64 // bytes
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watcher.Go(func() {
		var meter progress.Meter
		live := tty.NewLive(c.Progress)
		for poll.Sleep(ctx, time.Second) {
			st, err := admin.Status.Send(ctx, c.Client, primary, rpc.None{})
			if err != nil || st.State == nil { // A primary that stays silent causes a standstill.
				continue
			}
			archived.Store(int64(max(st.State.Groups[primary.Group].Archived.LSN, start) - start))
			stats := progress.Stats{Activity: "archiving WAL", Done: archived.Load()}
			live.Show(progress.Task{Name: primary.Name, Stats: meter.Measure(time.Now(), stats)})
		}
	})
	err = poll.WhileAdvancing(ctx, archiveStallLimit, archived.Load, func(ctx context.Context) (err error) {
		end, err = backup.ArchiveCurrentWAL.Send(ctx, c.Client, primary, rpc.None{})
		return err
	})
	return end, err
}
