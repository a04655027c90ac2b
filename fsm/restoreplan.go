package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// RestorePart is what a restore does in one group.
type RestorePart struct {
	Restore

	Group  GroupID
	Backup Backup // Backup is where the restore starts.
}

// PlanRestore returns what a restore does in each group, or why it is refused. The dry run and RestoreBegin use the
// same plan.
func (s *State) PlanRestore(c RestoreBegin, now time.Time) ([]RestorePart, error) {
	groups := []GroupID{c.Group}
	switch _, known := s.Groups[c.Group]; {
	case !known:
		return nil, fmt.Errorf("group %d is not known", c.Group)
	case s.Cluster.Settings.Backups.Tool == "":
		return nil, errors.New("backups are off: choose a tool (matriarch config set backup=pgbackrest)")
	case c.To.After(now):
		return nil, fmt.Errorf("%s is in the future", c.To.UTC().Format(toSecond))
	case s.NeedsCommonRestorePoint() && !c.All:
		return nil, fmt.Errorf("group %d belongs to a Citus cluster of %d groups, and alone would not fit the others "+
			"any more: restore all of them, without --group", c.Group, len(s.ActiveGroups()))
	case s.NeedsCommonRestorePoint():
		groups = s.ActiveGroups()
	}
	r, err := s.resolveRestoreTarget(c, groups, now)
	if err != nil {
		return nil, err
	}
	r.ID, r.By, r.At = c.ID, c.By, now
	var plan []RestorePart
	for _, id := range groups {
		g := s.Groups[id]
		r.Epoch, r.Node, r.Down = g.Epoch, s.chooseRestoreNode(g, c.Silent), !g.Opened()
		if err := s.checkMayRestore(g, r, c.To); err != nil {
			return nil, err
		}
		b, err := s.chooseRestoreBackup(g, r)
		if err != nil {
			return nil, err
		}
		plan = append(plan, RestorePart{r, id, b})
	}
	return plan, nil
}

// resolveRestoreTarget returns a Restore that says where recovery stops.
func (s *State) resolveRestoreTarget(c RestoreBegin, groups []GroupID, now time.Time) (Restore, error) {
	to := c.To.UTC()
	if c.Name == Latest {
		to = now.UTC()
		for _, id := range groups {
			if g := s.Groups[id]; !g.Opened() && g.archiveCoversUntil().Before(to) {
				to = g.archiveCoversUntil().UTC()
			}
		}
	}
	p, ok := s.PointBefore(to)
	switch {
	case c.Name != "" && c.Name != Latest:
		if p, ok = s.PointNamed(c.Name); !ok {
			return Restore{}, fmt.Errorf("there is no restore point %q: 'matriarch backup list' shows them; a time "+
				"is written as 2026-12-21 02:10:30", c.Name)
		}
	case !s.NeedsCommonRestorePoint() && c.Name == Latest:
		return Restore{To: to, Since: now, Latest: true}, nil
	case !s.NeedsCommonRestorePoint():
		return Restore{To: to, Since: to}, nil
	case !ok:
		return Restore{}, fmt.Errorf("there is no restore point that all groups have at %s or before it: %s",
			to.Format(toSecond), s.describeFirstPoint())
	}
	return Restore{To: p.At, Since: p.From, Point: p.WALName()}, nil
}

// chooseRestoreNode returns the node that builds the copy and becomes primary with it. It is empty if no node can.
func (s *State) chooseRestoreNode(g Group, silent []NodeID) (best NodeID) {
	if g.Held() {
		return g.Lease.Holder
	}
	for _, n := range s.Members(g.ID) {
		if !slices.Contains(silent, n.ID) && !n.Tags.NoFailover && (best == "" || n.ID == g.LastHolder) {
			best = n.ID
		}
	}
	return best
}

// checkMayRestore returns an error if the group cannot be restored now. asked is the time that the operator gave, if
// any.
func (s *State) checkMayRestore(g Group, r Restore, asked time.Time) error {
	switch archiving := s.Nodes[r.Node].Report.ArchiveError(); {
	case g.Restore != nil:
		return fmt.Errorf("group %d: a restore that %s asked for is under way: 'matriarch restore --abort' cancels it",
			g.ID, g.Restore.By)
	case g.Maintenance != nil:
		return errors.New(g.checkNotInMaintenance().Reason)
	case r.Node == "":
		return fmt.Errorf("group %d has no running node that may become primary: start one, or join a new one", g.ID)
	case g.DescribeUndoneTime(asked) != "":
		return errors.New(g.DescribeUndoneTime(asked))
	case g.DescribeUndoneTime(r.To) != "" && !r.Latest:
		return errors.New(g.DescribeUndoneTime(r.To))
	case r.Down && r.To.After(g.archiveCoversUntil()):
		return fmt.Errorf("group %d has no open primary, and its archive ends at %s: choose an earlier target, or "+
			"--to latest", g.ID, g.Archived.To.UTC().Format(toSecond))
	case !r.Down && archiving != "" && g.NeedsUnarchivedWAL(r):
		return fmt.Errorf("the archive does not take the WAL of group %d, which the restore needs: %s", g.ID, archiving)
	}
	for _, n := range s.Members(g.ID) { // Every member will set its data directory aside.
		if n.Report.Conditions.Has(AsideLimitReached) {
			return fmt.Errorf("%s keeps as many data directories aside as it may: 'matriarch status %s' shows where; "+
				"delete those you do not need, then restore again", n.Name, n.Name)
		}
	}
	return nil
}

// archiveCoversUntil returns the time up to which the archive has every commit of the group's history. After a restore
// that is at least the restore's target, even if the last transaction is older.
func (g Group) archiveCoversUntil() time.Time {
	if n := len(g.PastRestores); n > 0 && g.PastRestores[n-1].To.After(g.Archived.To) {
		return g.PastRestores[n-1].To
	}
	return g.Archived.To
}

// NeedsUnarchivedWAL reports whether the primary has to archive its current WAL before a restore can reach its target.
func (g Group) NeedsUnarchivedWAL(r Restore) bool {
	return r.Latest || r.To.After(g.archiveCoversUntil())
}

// firstBackup returns the end of the oldest backup that a restore can start from, even if a gap in the archive follows
// it.
func (g Group) firstBackup() time.Time {
	for _, kept := range g.Backups.Catalog {
		if _, usable := g.BackupFor([]Backup{kept}, kept.Ended); usable {
			return kept.Ended
		}
	}
	return time.Time{}
}

// describeFirstPoint says how far back the groups can be restored together.
func (s *State) describeFirstPoint() string {
	if first := s.firstPoint(Group.firstBackup); !first.IsZero() {
		return "the first usable restore point is at " + first.UTC().Format(toSecond)
	}
	return "no restore point follows a backup of every group yet: see 'matriarch backup list'"
}

// chooseRestoreBackup returns the backup from which a restore starts.
func (s *State) chooseRestoreBackup(g Group, r Restore) (Backup, error) {
	b, ok := g.BackupFor(g.Backups.Catalog, r.Since)
	switch first := g.firstBackup(); {
	case ok:
		return b, nil
	case first.IsZero():
		return b, fmt.Errorf("group %d has no backup to restore: 'matriarch backup create' makes one", g.ID)
	case s.NeedsCommonRestorePoint():
		return b, fmt.Errorf("the target means the restore point of %s, which began before the first backup of group "+
			"%d ended: %s", r.To.Format(toSecond), g.ID, s.describeFirstPoint())
	default:
		return b, fmt.Errorf("%s is before the first backup: group %d can be restored to %s and later",
			r.Since.Format(toSecond), g.ID, first.UTC().Format(toSecond))
	}
}
