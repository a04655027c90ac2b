package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/archive"
	"matriarch/internal/backup"
)

const (
	foreignEvery = time.Minute // asks for one small file
	holesEvery   = time.Hour   // lists the whole archive
	archiveLimit = 10 * time.Minute
	mostHoles    = 10 // in the state; the newest decide what is recoverable
)

// watchArchive has a primary check its archive from time to time, after a promotion and after each backup.
func (n *node) watchArchive(ctx context.Context) error {
	var asked, listed time.Time
	var epoch fsm.Epoch
	var made string
	return admin.Poll(ctx, backupLook, func() (bool, error) {
		s := n.consensus.State()
		g := s.Groups[n.group()]
		if last := g.Backups.Last; last != nil && (last.ID != made || g.Epoch != epoch) {
			made, epoch, asked, listed = last.ID, g.Epoch, time.Time{}, time.Time{}
		}
		if !n.primaryHere(s) || g.Maintenance != nil || g.Restore != nil || time.Since(asked) < foreignEvery {
			return false, nil
		}
		if _, gives, _ := n.keeper.Store(s); !gives && len(g.Backups.Foreign) == 0 {
			asked = time.Now()
			return false, nil
		}
		list := time.Since(listed) >= holesEvery
		_, err := n.checkArchive(ctx, list, nil)
		if asked = time.Now(); err == nil && list {
			listed = asked
		}
		if err != nil && ctx.Err() == nil {
			n.log.Warn("the archive could not be checked", "error", err)
		}
		return false, nil
	})
}

// checkArchive looks for foreign timelines and, with list, for missing WAL and backups. It records what is new, and returns all holes.
// damaged is what a verification has just found; nil: its former findings stay.
func (n *node) checkArchive(ctx context.Context, list bool, damaged *[]string) (holes []fsm.Hole, err error) {
	n.keeper.checking.Lock()
	defer n.keeper.checking.Unlock()
	ctx, cancel := context.WithTimeout(ctx, archiveLimit)
	defer cancel()
	s, err := n.consensus.Read(ctx) // before the repository is read: all that it calls archived has to be there
	if err != nil {
		return nil, fmt.Errorf("check the archive: %w", err)
	}
	g := s.Groups[n.group()]
	if at, _ := n.archive.Report(); at.Has(g.Archived.Timeline, g.Archived.LSN) { // the state is some seconds behind
		g.Archived.Timeline, g.Archived.LSN = at.Timeline, at.LSN
	}
	same := func() bool {
		now := n.consensus.State()
		return n.primaryHere(now) && now.Cluster.Settings.Backups == s.Cluster.Settings.Backups
	}
	known := g.Backups.Damaged
	if damaged != nil {
		g.Backups.Damaged = *damaged
	}
	c := fsm.ArchiveChecked{Group: g.ID, Epoch: g.Epoch, Holes: g.Backups.Holes, Damaged: g.Backups.Damaged}
	err = n.whileTrue(ctx, same, func(ctx context.Context) (err error) {
		if c.Foreign, err = n.keeper.foreign(ctx, s, g); err == nil && list {
			holes, c.Gone, err = n.keeper.missing(ctx, s, g)
			c.Holes = holes[max(0, len(holes)-mostHoles):]
		}
		return err
	})
	switch {
	case !n.primaryHere(s) || !same():
		return nil, errors.New("check the archive: the primary or the backup settings changed meanwhile: try again")
	case err != nil:
		return nil, err
	case len(c.Gone) == 0 && slices.Equal(c.Holes, g.Backups.Holes) && slices.Equal(c.Foreign, g.Backups.Foreign) && slices.Equal(c.Damaged, known):
		return holes, nil
	}
	res, err := n.finish(ctx, c)
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return holes, err
}

// foreign asks the archive for timelines of other servers, if it can be read.
func (k *keeper) foreign(ctx context.Context, s *fsm.State, g fsm.Group) ([]fsm.Timeline, error) {
	store, gives, err := k.Store(s)
	if err != nil || !gives {
		return nil, err
	}
	return archive.Foreign(ctx, g, func(ctx context.Context, name string) error {
		const scratch = "matriarch-probe.tmp" // PostgreSQL must never find such a history under its name
		path, _ := k.pg.LogFile(scratch)
		err := store.Get(ctx, name, path)
		if _, written := k.pg.LogFile(scratch); written.IsZero() {
			return cmp.Or(err, backup.ErrMissing)
		}
		_, removed := k.pg.RunProgram(context.WithoutCancel(ctx), []string{"rm", "-f", path}, nil, func(string) {})
		return cmp.Or(removed, err)
	})
}

// missing lists the repository, and returns the WAL and the backups that it should have and has not.
func (k *keeper) missing(ctx context.Context, s *fsm.State, g fsm.Group) (holes []fsm.Hole, gone []string, err error) {
	t, err := k.Tool(s)
	if err != nil || t == nil || len(g.Backups.Kept) == 0 {
		return nil, nil, err
	}
	size, err := k.pg.SegmentSize(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("check the archive: %w", err)
	}
	segments, err := t.Segments(ctx)
	if err != nil {
		return nil, nil, err
	}
	backups, err := t.List(ctx) // second: retention removes a backup before its WAL
	if err != nil {
		return nil, nil, err
	}
	for _, b := range g.Backups.Kept {
		if !slices.ContainsFunc(backups, func(o fsm.Backup) bool { return o.Label == b.Label }) {
			gone = append(gone, b.Label)
		}
	}
	return archive.Holes(g, backups, segments, size), gone, nil
}

// verifyBackups adds to what the tool finds damaged what no tool looks for: WAL of the group's own history that is missing.
func (n *node) verifyBackups(ctx context.Context, t backup.Tool) (problems []string, err error) {
	before := n.consensus.State()
	found, err := t.Verify(ctx)
	if err != nil {
		return nil, err
	}
	if was, now := before.Cluster.Settings.Backups, n.consensus.State().Cluster.Settings.Backups; was.Tool != now.Tool || was.Name != now.Name {
		return nil, errors.New("verify the repository: the cluster has changed to another one meanwhile: try again")
	}
	holes, err := n.checkArchive(ctx, true, new(archive.Damaged(found, before.Groups[n.group()].Backups.Kept)))
	if err != nil { // the tool may have read for hours, so its findings are shown
		problems = append(problems, err.Error())
	}
	for _, h := range holes {
		problems = append(problems, h.String()+": no restore gets past that; put the WAL back, or run 'matriarch backup create --full'")
	}
	if len(n.consensus.State().Groups[n.group()].Backups.Kept) == 0 {
		problems = append(problems, "there is no backup: 'matriarch backup create' makes one")
	}
	return append(problems, found...), nil
}
