package backupjob

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/backup"
	"matriarch/internal/leader"
	"matriarch/internal/node/citusadmin"
	"matriarch/internal/node/env"
	"matriarch/internal/progress"
	"matriarch/pgmanager/rebuild"
)

// RunRestores makes the copies of the past that the state gives to this node, until ctx ends. An agent that was restarted meanwhile begins anew.
func (n *Runner) RunRestores(ctx context.Context) error {
	// An agent that has just started may know a state from before the restore whose copy lies here, and would remove that.
	if err := n.CatchUp(ctx); err != nil {
		return err
	}
	return admin.Poll(ctx, backupLook, func() (bool, error) {
		if t := n.testHere(); t != nil {
			n.testRestore(ctx, *t)
		}
		if r := n.restoreHere(); r != nil {
			n.makeRestore(ctx, r)
		} else if n.State().Groups[n.Group()].Restore == nil {
			if err := n.pg.Restorer.DropCopy(); err != nil {
				n.Log.Warn("could not remove the copy of an aborted restore", "error", err)
			}
		}
		return false, nil
	})
}

// makeRestore makes one, if it is not there yet, and tells how that ended.
func (n *Runner) makeRestore(ctx context.Context, r *fsm.Restore) {
	over := fsm.RestoreMove{Group: n.Group(), ID: r.ID}
	var err error
	if !n.pg.Restorer.HasCopy(r.ID) {
		err = n.whileTrue(ctx, func() bool { return n.goesOn(r) }, func(ctx context.Context) error { return n.makePast(ctx, *r) })
		n.backup.Store(nil)
	}
	if err == nil {
		over.Fork, err = n.pg.Restorer.ReadFork(ctx)
	}
	if ctx.Err() != nil {
		return // the next agent begins anew
	}
	if err != nil {
		over.Failed = err.Error()
		if early, ok := errors.AsType[*rebuild.WALEndsEarlyError](err); ok {
			over.ArchivedTo = early.Last
		}
		n.Log.Error("restore failed", "error", err)
	}
	res, err := n.finish(ctx, over)
	if err == nil && !res.OK && over.Failed == "" {
		over.Failed = res.Reason
		_, err = n.finish(ctx, over)
	}
	if err != nil {
		n.Log.Warn("could not record the end of a restore yet", "error", err)
	}
}

// restoreHere is the copy that this node is to make; nil: none.
func (n *Runner) restoreHere() *fsm.Restore {
	r := n.State().Groups[n.Group()].Restore
	if r == nil || r.Node != n.Self.NodeID || r.Ready {
		return nil
	}
	return r
}

// goesOn reports whether a copy can still come to something. A former primary may have to be cloned itself.
func (n *Runner) goesOn(r *fsm.Restore) bool {
	now, s := n.restoreHere(), n.State()
	return now != nil && now.ID == r.ID && s.Groups[n.Group()].Epoch == r.Epoch && (r.Down || n.IsPrimary(s))
}

func (n *Runner) makePast(ctx context.Context, r fsm.Restore) error {
	if !n.goesOn(&r) {
		return fmt.Errorf("group %d has another primary, or timeline, than when the restore began: restore again", n.Group())
	}
	if !r.Down && n.State().Groups[n.Group()].NeedsUnarchivedWAL(r) {
		if err := n.archiveAll(ctx); err != nil {
			return err
		}
	}
	s := n.State()
	p := rebuild.RestoreSpec{ID: r.ID, To: r.To, Point: r.Point, ArchiveEnd: s.Groups[n.Group()].Archived.LSN}
	if r.Latest {
		p.To = time.Time{}
	}
	if s.Cluster.Settings.Citus {
		p.FixDatabase = func(ctx context.Context, c *pgx.Conn) error { return settleCitus(ctx, c, s) }
	}
	return n.copyPast(ctx, p, r.Since, "")
}

// settleCitus makes a database of the copy fit the cluster as it will be after the restore.
func settleCitus(ctx context.Context, c *pgx.Conn, s *fsm.State) error {
	if !slices.Contains(s.Cluster.Settings.Databases, c.Config().Database) {
		return nil
	}
	primaries := map[fsm.GroupID]plan.Addr{}
	for id, g := range s.Groups {
		if g.Restore == nil {
			continue
		}
		addr, err := plan.ParseAddr(s.Nodes[g.Restore.Node].Postgres)
		if err != nil {
			return err
		}
		primaries[id] = addr
	}
	if err := citus.AfterRestore(ctx, c); err != nil {
		return err
	}
	return citus.Readdress(ctx, c, primaries)
}

// namePoint writes a person's restore point.
func (n *Runner) namePoint(ctx context.Context, name string) (fsm.Point, error) {
	l := n.Leading.Load()
	if l == nil {
		return fsm.Point{}, env.ErrNotLeader
	}
	if err := n.State().MayNamePoint(name); err != nil {
		return fsm.Point{}, err
	}
	pool := n.citus
	if pool == nil {
		pool = citusadmin.NewPool(n.Env, n.pg, n.keeper.cfg)
		defer pool.Close()
	}
	now := time.Now()
	return leader.WritePoint(ctx, l, pool, fsm.Point{Name: name, From: now, At: now.Add(fsm.PointLimit)})
}

// archiveAll returns when the archive has all WAL that the primary has written until now.
func (n *Runner) archiveAll(ctx context.Context) error {
	const waits = "waiting until the archive has the WAL up to now"
	n.say(waits)
	tl, end, err := n.pg.Server.SwitchWAL(ctx)
	if err != nil {
		return err
	}
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		now := n.State()
		if why := now.Nodes[n.Self.NodeID].Report.ArchiveError(); why != "" {
			n.say(waits + ": " + why)
		}
		return now.Groups[n.Group()].Archived.Has(tl, end), nil
	})
	if err != nil {
		return fmt.Errorf("wait until the archive has the WAL up to %s: %w", end, err)
	}
	return nil
}

// archiveBackupEnd archives a commit that is later than the listed end of the backup that has just finished. Without
// that commit the archive would not cover the first time to which the backup can be restored. The backup is valid even
// if this fails: the next archived segment has the same effect.
func (n *Runner) archiveBackupEnd(ctx context.Context) {
	const timeout = 30 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case <-ctx.Done():
	case <-time.After(time.Until(time.Now().Truncate(time.Second).Add(time.Second))):
	}
	if err := n.whileTrue(ctx, func() bool { return n.backupHere() != nil }, n.archiveAll); err != nil {
		n.Log.Warn("the WAL that follows the backup is not archived yet", "error", err)
	}
}

func (n *Runner) say(line string) { n.backup.Store(&progress.Figures{What: line}) }

// measured returns a function that reports how far one step is, in bytes. Its calls must not overlap.
func (n *Runner) measured(what string) func(done, total int64) {
	var m progress.Meter
	return func(done, total int64) {
		f := m.Measure(time.Now(), progress.Figures{What: what, Done: done, Total: total})
		n.backup.Store(&f)
	}
}

// copyPast makes a copy from the newest backup that ended before a time, along the group's own history. A restore test
// ignores the time: the state names its backup.
func (n *Runner) copyPast(ctx context.Context, p rebuild.RestoreSpec, before time.Time, doing string) error {
	s := n.State()
	g := s.Groups[n.Group()]
	t, err := n.keeper.Tool(s)
	if err != nil {
		return err
	}
	if t == nil {
		return errors.New("backups were switched off")
	}
	var from fsm.Backup
	if test := g.Backups.Testing; test != nil && test.ID == p.ID {
		t = t.Select(test.Repo)
		from, err = findBackup(ctx, t, test.Backup)
	} else {
		from, err = chooseBackup(ctx, t, g, before)
	}
	if err != nil {
		return err
	}
	if g.Restore != nil && g.Restore.Down { // The lost primary may have archived more than it has reported.
		if p.ArchivedSegments, err = t.Segments(ctx); err != nil {
			return err
		}
	}
	if p.Tablespaces, err = t.Tablespaces(ctx, from.Label); err != nil {
		return err
	}
	n.say(doing + "restoring backup " + from.Label)
	last, _ := g.Recorded().LastGrant()
	p.Timeline, p.Size = last.Timeline, from.Size
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		return t.Restore(ctx, from.Label, backup.Place{Dir: dir, WAL: wal, Spaces: spaces})
	}
	defer n.measurePast(&p, from, g.Archived.LSN, doing)()
	n.Archiver.Missed()
	if err := n.pg.Restorer.BuildCopy(ctx, p); err != nil {
		if name := n.Archiver.Missed(); name != "" && ctx.Err() == nil {
			before := "a target before it"
			if short, ok := errors.AsType[*rebuild.WALEndsEarlyError](err); ok && !short.Last.IsZero() {
				before += " (the latest is " + short.Last.Format(time.RFC3339Nano) + ")"
			}
			return fmt.Errorf("WAL segment %s of group %d is missing from the archive: put it back, or choose %s or one after a later backup", name, g.ID, before)
		}
		return fmt.Errorf("group %d, backup %s: %w", g.ID, from.Label, err)
	}
	return nil
}

// chooseBackup returns the backup in the repository from which a restore to a time starts.
func chooseBackup(ctx context.Context, t backup.Tool, g fsm.Group, to time.Time) (fsm.Backup, error) {
	all, err := t.List(ctx)
	if err != nil {
		return fsm.Backup{}, err
	}
	from, ok := g.BackupFor(all, to)
	if !ok {
		return from, fmt.Errorf("no backup ended before %s", to.UTC().Format(time.DateTime))
	}
	return from, nil
}

// findBackup returns the backup in the repository that has the label.
func findBackup(ctx context.Context, t backup.Tool, label string) (fsm.Backup, error) {
	all, err := t.List(ctx)
	if err != nil {
		return fsm.Backup{}, err
	}
	i := slices.IndexFunc(all, func(b fsm.Backup) bool { return b.Label == label })
	if i < 0 {
		return fsm.Backup{}, fmt.Errorf("backup %s is not in the repository: run 'matriarch backup verify'", label)
	}
	return all[i], nil
}

var errUnwanted = errors.New("it was given up, or the group has another primary since")

// whileTrue ends f once wanted is false.
func (n *Runner) whileTrue(ctx context.Context, wanted func() bool, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if admin.Poll(ctx, backupLook, func() (bool, error) { return !wanted(), nil }) == nil {
			cancel(errUnwanted)
		}
	}()
	return f(ctx)
}
