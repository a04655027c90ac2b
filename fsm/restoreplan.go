package fsm

import (
	"slices"
	"time"
)

// RestorePart is the plan of a point-in-time restore for one group.
type RestorePart struct {
	Restore

	Group  GroupID
	Backup Backup // Backup is the base backup from which the restore starts.
}

// PlanRestore returns the plan of a point-in-time restore for each affected group, or a refusal. The dry run and the
// RestoreBegin command both use this plan. A refusal formats its times in the time zone of the argument now.
func (s *State) PlanRestore(c RestoreBegin, now time.Time) ([]RestorePart, Result) {
	return restorePlanner{s, now.Location()}.planRestore(c, now)
}

// restorePlanner plans a point-in-time restore. It formats the times in its refusals in the operator's time zone.
type restorePlanner struct {
	*State
	zone *time.Location
}

func (s restorePlanner) formatTime(t time.Time) string { return t.In(s.zone).Format(timeLayout) }

func (s restorePlanner) planRestore(c RestoreBegin, now time.Time) ([]RestorePart, Result) {
	groups := []GroupID{c.Group}
	switch _, known := s.Groups[c.Group]; {
	case !known:
		return nil, refuse("group %d is not known", c.Group)
	case s.Cluster.Settings.Backups.Tool == "":
		return nil, refuse("backups are off: choose a tool").withHint(HintChooseBackupTool, "")
	case c.To.After(now):
		return nil, refuse("%s is in the future", s.formatTime(c.To))
	case s.NeedsCommonRestorePoint() && !c.All:
		return nil, refuse("group %d belongs to a Citus cluster of %d groups, and alone would not fit the others "+
			"any more: restore all of them, without --group", c.Group, len(s.ActiveGroups()))
	case s.NeedsCommonRestorePoint():
		groups = s.ActiveGroups()
	}
	r, res := s.resolveRestoreTarget(c, groups, now)
	if !res.OK {
		return nil, res
	}
	r.ID, r.By, r.At = c.ID, c.By, now
	var plan []RestorePart
	for _, id := range groups {
		g := s.Groups[id]
		r.Epoch, r.Node, r.GroupIsDown = g.Epoch, s.chooseRestoreNode(g, c.Silent), !g.IsOpen()
		if res := s.checkMayRestore(g, r, c.To); !res.OK {
			return nil, res
		}
		b, res := s.chooseRestoreBackup(g, r)
		if !res.OK {
			return nil, res
		}
		plan = append(plan, RestorePart{r, id, b})
	}
	return plan, done
}

// resolveRestoreTarget converts the requested time or name to a recovery target. It returns a Restore in which only the
// target's fields are set, or a refusal.
func (s restorePlanner) resolveRestoreTarget(c RestoreBegin, groups []GroupID, now time.Time) (Restore, Result) {
	to := c.To.UTC()
	if c.Name == Latest {
		to = now.UTC()
		for _, id := range groups {
			if g := s.Groups[id]; !g.IsOpen() && g.archiveCoversUntil().Before(to) {
				to = g.archiveCoversUntil().UTC()
			}
		}
	}
	p, ok := s.PointBefore(to)
	switch {
	case c.Name != "" && c.Name != Latest:
		if p, ok = s.PointNamed(c.Name); !ok {
			return Restore{}, refuse("there is no restore point %q", c.Name).withHint(HintListPoints, "")
		}
	case !s.NeedsCommonRestorePoint() && c.Name == Latest:
		return Restore{To: to, Since: now, Latest: true}, done
	case !s.NeedsCommonRestorePoint():
		return Restore{To: to, Since: to}, done
	case !ok:
		return Restore{}, s.refuseEarlyTarget("there is no restore point that all groups have at %s or before it",
			s.formatTime(to))
	}
	return Restore{To: p.At, Since: p.From, Point: p.WALName()}, done
}

// chooseRestoreNode returns the node that builds the restored copy and then becomes primary. It chooses the lease
// holder, or else a reachable member, preferably the last holder. The result is empty if no member qualifies.
func (s *State) chooseRestoreNode(g Group, unreachable []NodeID) (best NodeID) {
	if g.HasHolder() {
		return g.Lease.Holder
	}
	for _, n := range s.Members(g.ID) {
		if !slices.Contains(unreachable, n.ID) && !n.Tags.NoFailover && (best == "" || n.ID == g.LastHolder) {
			best = n.ID
		}
	}
	return best
}

// checkMayRestore returns a refusal if the group cannot be restored now. The argument requestedTime is the target time
// that the operator gave, if any.
func (s restorePlanner) checkMayRestore(g Group, r Restore, requestedTime time.Time) Result {
	switch archiving := s.Nodes[r.Node].Report.ArchiveError(); {
	case g.Restore != nil:
		return refuse("group %d: a restore that {by} asked for is under way", g.ID).
			withAuthor(g.Restore.By).withHint(HintAbortOtherRestore, "")
	case g.Maintenance != nil:
		return g.checkNotInMaintenance()
	case r.Node == "":
		return refuse("group %d has no running node that may become primary: start one, or join a new one", g.ID)
	case !s.checkNotUndone(g, requestedTime).OK:
		return s.checkNotUndone(g, requestedTime)
	case !s.checkNotUndone(g, r.To).OK && !r.Latest:
		return s.checkNotUndone(g, r.To)
	case r.GroupIsDown && r.To.After(g.archiveCoversUntil()):
		return refuse("group %d has no open primary, and its archive ends at %s: choose an earlier target, or "+
			"--to latest", g.ID, s.formatTime(g.Archived.To))
	case !r.GroupIsDown && archiving != "" && g.NeedsUnarchivedWAL(r):
		return refuse("the archive does not take the WAL of group %d, which the restore needs: %s", g.ID, archiving)
	}
	for _, n := range s.Members(g.ID) { // Every member will set its data directory aside.
		if n.Report.Conditions.Has(AsideLimitReached) {
			return refuse("%s keeps as many data directories aside as it may", n.Name).withHint(HintDeleteAside, n.Name)
		}
	}
	return done
}

// archiveCoversUntil returns the time up to which the WAL archive has every commit of the group. After a restore, that
// time is at least the restore's target time, even if the last transaction is older.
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

// firstBackupEnd returns the end time of the oldest backup that a restore can start from, even if the archive has a WAL
// gap after that backup. It returns the zero time if there is no such backup.
func (g Group) firstBackupEnd() time.Time {
	for _, backup := range g.Backups.Catalog {
		if _, usable := g.BackupFor([]Backup{backup}, backup.Ended); usable {
			return backup.Ended
		}
	}
	return time.Time{}
}

// chooseRestoreBackup returns the backup from which a restore starts.
func (s restorePlanner) chooseRestoreBackup(g Group, r Restore) (Backup, Result) {
	b, ok := g.BackupFor(g.Backups.Catalog, r.Since)
	switch first := g.firstBackupEnd(); {
	case ok:
		return b, done
	case first.IsZero():
		return b, refuse("group %d has no backup to restore", g.ID).withHint(HintBackUpForRestore, "")
	case s.NeedsCommonRestorePoint():
		return b, s.refuseEarlyTarget("the target means the restore point of %s, which began before the first "+
			"backup of group %d ended", s.formatTime(r.To), g.ID)
	default:
		return b, refuse("%s is before the first backup: group %d can be restored to %s and later",
			s.formatTime(r.Since), g.ID, s.formatTime(first))
	}
}

// refuseEarlyTarget returns the refusal of a restore target that is too early. It appends the earliest time to which
// all groups can be restored together.
func (s restorePlanner) refuseEarlyTarget(format string, args ...any) Result {
	if first := s.firstUsablePoint(Group.firstBackupEnd); !first.IsZero() {
		return refuse(format+": the first usable restore point is at %s", append(args, s.formatTime(first))...)
	}
	return refuse(format+": no restore point follows a backup of every group yet", args...).
		withHint(HintListBackups, "")
}

// checkNotUndone returns a refusal if the target time lies in a period whose commits an earlier restore has discarded.
func (s restorePlanner) checkNotUndone(g Group, target time.Time) Result {
	for _, r := range slices.Backward(g.PastRestores) {
		if target.After(r.To) && target.Before(r.From) {
			return refuse("the restore to %s, done at %s, has taken %s back: "+
				"what was written then is in the data directories set aside on the hosts of group %d",
				s.formatTime(r.To), s.formatTime(r.From), s.formatTime(target), g.ID)
		}
	}
	return done
}
