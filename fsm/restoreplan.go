package fsm

import (
	"fmt"
	"slices"
	"strings"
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
	plan, refusals := restorePlanner{s, now.Location()}.planRestore(c, now)
	if len(refusals) > 0 {
		return nil, refusals[0]
	}
	return plan, done
}

// RestoreRefusals returns all independent refusals of a point-in-time restore. PlanRestore returns only the first.
func (s *State) RestoreRefusals(c RestoreBegin, now time.Time) []Result {
	_, refusals := restorePlanner{s, now.Location()}.planRestore(c, now)
	return refusals
}

// restorePlanner plans a point-in-time restore. It formats the times in its refusals in the operator's time zone.
type restorePlanner struct {
	*State
	zone *time.Location
}

func (s restorePlanner) formatTime(t time.Time) string { return t.In(s.zone).Format(timeLayout) }

func (s restorePlanner) planRestore(c RestoreBegin, now time.Time) (plan []RestorePart, refusals []Result) {
	check := func(res Result) bool {
		if !res.OK {
			refusals = append(refusals, res)
		}
		return res.OK
	}
	switch _, known := s.Groups[c.Group]; {
	case !known:
		return nil, []Result{refuse("group %d does not exist", c.Group)}
	case s.Cluster.Settings.Backups.Tool == "":
		return nil, []Result{refuse("backups are off:" +
			"\nHINT: choose a backup tool, for example with 'matriarch config set backup=pgbackrest'")}
	case c.To.After(now):
		check(refuse("restore target %s is in the future", s.formatTime(c.To)))
	}
	groups := []GroupID{c.Group}
	if s.NeedsCommonRestorePoint() {
		groups = s.ActiveGroups()
		if !c.All {
			check(refuse("cannot restore group %d alone:"+
				"\nDETAIL: it would be inconsistent with the rest of this Citus cluster of %d groups;"+
				"\nHINT: omit --group to restore all groups", c.Group, len(groups)))
		}
	}
	r, res := s.resolveRestoreTarget(c, groups, now)
	hasTarget := !c.To.After(now) && check(res) && check(s.checkAfterRetirement(r))
	r.ID = c.ID
	r.By = c.By
	r.At = now
	for _, id := range groups {
		g := s.Groups[id]
		r.Epoch = g.Epoch
		r.Node = s.chooseRestoreNode(g, c.Silent)
		r.GroupIsDown = !g.IsOpen()
		check(s.checkMayRestore(g, r))
		if hasTarget && check(s.checkTargetInArchive(g, r, c.To)) {
			b, res := s.chooseRestoreBackup(g, r)
			check(res)
			plan = append(plan, RestorePart{r, id, b})
		}
	}
	check(s.checkSetAsideLimit(groups))
	return plan, refusals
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
		p, ok = s.PointNamed(c.Name)
		if !ok {
			return Restore{}, refuse("there is no restore point %q;"+
				"\nHINT: 'matriarch backup list' shows the restore points, and a time has the form 2026-12-21 "+
				"02:10:30", c.Name)
		}
	case !s.NeedsCommonRestorePoint() && c.Name == Latest:
		return Restore{To: to, Since: now, Latest: true}, done
	case !s.NeedsCommonRestorePoint():
		return Restore{To: to, Since: to}, done
	case !ok:
		return Restore{}, s.refuseEarlyTarget("no restore point common to all groups exists at or before %s",
			s.formatTime(to))
	}
	return Restore{To: p.At, Since: p.From, Point: p.WALName()}, done
}

// checkAfterRetirement refuses a restore target from before the removal of a worker group.
func (s restorePlanner) checkAfterRetirement(r Restore) Result {
	if last := s.LastRetirement(); r.Since.Before(last) {
		return refuse("cannot restore to %s, because a worker group was removed later, at %s:"+
			"\nHINT: choose a target that 'matriarch backup list' offers, or create a new cluster with 'matriarch "+
			"bootstrap --from-backup'", s.formatTime(r.To), s.formatTime(roundUpToSecond(last)))
	}
	return done
}

// chooseRestoreNode returns the node that builds the restored copy and then becomes primary. It chooses the lease
// holder, or else a reachable member, preferably the last holder. The result is empty if no member qualifies.
func (s *State) chooseRestoreNode(g Group, unreachable []NodeID) (best NodeID) {
	if g.HasHolder() {
		return g.Lease.Holder
	}
	for _, n := range s.Members(g.ID) {
		if !slices.Contains(unreachable, n.ID) && !s.EffectiveTags(n).NoFailover &&
			(best == "" || n.ID == g.LastHolder) {
			best = n.ID
		}
	}
	return best
}

// checkMayRestore returns a refusal if the group cannot be restored now, whatever the target.
func (s restorePlanner) checkMayRestore(g Group, r Restore) Result {
	if refusals := s.CheckStart(ActivityRestore, g.ID); len(refusals) > 0 {
		return refusals[0]
	}
	if g.Retired {
		return refuse("cannot restore group %d, because it is retired", g.ID)
	}
	if r.Node == "" {
		return refuse("%s has no running node that may become primary:\nHINT: start or join a node", s.Label(g.ID))
	}
	return done
}

// checkTargetInArchive returns a refusal if the group's WAL archive cannot reach the target. The argument requestedTime
// is the target time that the operator gave, if any.
func (s restorePlanner) checkTargetInArchive(g Group, r Restore, requestedTime time.Time) Result {
	switch archiving := s.Nodes[r.Node].Report.ArchiveError(); {
	case !s.checkNotUndone(g, requestedTime).OK:
		return s.checkNotUndone(g, requestedTime)
	case !s.checkNotUndone(g, r.To).OK && !r.Latest:
		return s.checkNotUndone(g, r.To)
	case r.GroupIsDown && r.To.After(g.archiveCoversUntil()):
		return refuse("%s has no running primary, and its WAL archive ends at %s:"+
			"\nHINT: choose an earlier target, or use --to latest", s.Label(g.ID), s.formatTime(g.Archived.To))
	case !r.GroupIsDown && archiving != "" && g.NeedsUnarchivedWAL(r):
		return refuse("the restore needs WAL%s that is not archived yet, and archiving is failing: %s",
			s.Label(g.ID).Of(), archiving)
	}
	return done
}

// checkSetAsideLimit refuses a restore if any member of the groups has reached its limit on retained old data
// directories. A restore would exceed the limit, because every member renames and retains its current data directory.
// The refusal names these members.
func (s restorePlanner) checkSetAsideLimit(groups []GroupID) Result {
	var names []string
	for _, id := range groups {
		for _, n := range s.Members(id) {
			if n.Report.Conditions.Has(AsideLimitReached) {
				names = append(names, n.Name)
			}
		}
	}
	if len(names) > 0 {
		return refuse("the limit on retained old data directories (postgresql.set_aside_limit) is reached on %s;"+
			"\nHINT: 'matriarch status %s' lists the directories: delete those that you do not need, then run the "+
			"restore again", strings.Join(names, ", "), names[0])
	}
	return done
}

// archiveCoversUntil returns the time up to which the WAL archive has every commit of the group. Usually that is the
// time of the last archived transaction. After a point-in-time restore, it is at least the restore's target time,
// because the restore has replayed every commit up to that time.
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
		return b, refuse("%s has no backup to restore;\nHINT: create one with 'matriarch backup create'", s.Label(g.ID))
	case s.NeedsCommonRestorePoint():
		return b, s.refuseEarlyTarget("the target resolves to the restore point of %s, "+
			"which was created before the first backup of group %d finished", s.formatTime(r.To), g.ID)
	default:
		return b, refuse("restore target %s is before the first backup: %s can be restored to %s or later",
			s.formatTime(r.Since), s.Label(g.ID), s.formatTime(first))
	}
}

// refuseEarlyTarget returns the refusal of a restore target that is too early. It appends the earliest time to which
// all groups can be restored together.
func (s restorePlanner) refuseEarlyTarget(format string, args ...any) Result {
	problem := fmt.Sprintf(format, args...)
	if first := s.firstUsablePoint(Group.firstBackupEnd); !first.IsZero() {
		return refuse("%s: the first usable restore point is at %s", problem, s.formatTime(first))
	}
	return refuse("%s: no restore point has been created yet after a backup of every group;"+
		"\nHINT: see 'matriarch backup list'", problem)
}

// checkNotUndone refuses a restore target that lies in a period which an earlier point-in-time restore has discarded.
func (s restorePlanner) checkNotUndone(g Group, target time.Time) Result {
	for _, r := range slices.Backward(g.PastRestores) {
		if target.After(r.To) && target.Before(r.From) {
			return refuse("an earlier restore to %s, finished at %s, discarded the period that contains %s:"+
				"\nDETAIL: that data remains in the renamed old data directories%s",
				s.formatTime(r.To), s.formatTime(r.From),
				s.formatTime(target), s.Label(g.ID).Of())
		}
	}
	return done
}
