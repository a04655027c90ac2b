package decide

import (
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
)

const (
	// backupRetryDelay is the delay before a failed backup is retried automatically.
	backupRetryDelay = 15 * time.Minute
	// interruptedBackupDelay is the delay before retrying a backup that a change of primary interrupted. It lets the
	// standbys connect first.
	interruptedBackupDelay = time.Minute
	// almostOneDay stands for one day in schedules. It is an hour short, because daily backups are not exactly 24 hours
	// apart.
	almostOneDay = 23 * time.Hour
)

// BackupsDue returns the commands that start the backups which are due. It also returns the commands that end a running
// backup if its node is no longer primary or backups were turned off. An interrupted backup is never resumed: the next
// backup starts from scratch. After a major upgrade, the first standby is cloned before the first backup.
func BackupsDue(s *fsm.State, now time.Time, isUnreachable func(fsm.NodeID) bool) (out []fsm.Command) {
	b := s.Cluster.Settings.Backups
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		switch run := g.Backups.Run; {
		case run != nil && (g.Lease.Holder != run.Node || g.Lease.Epoch != run.Epoch):
			out = append(out, fsm.BackupOver{Group: id, ID: run.ID, Interrupted: true})
		case run != nil && b.Tool == "":
			out = append(out, fsm.BackupOver{Group: id, ID: run.ID, Failed: fsm.ReasonBackupsOff.With()})
		case run != nil || b.Tool == "" || !g.IsOpen() || g.Op != nil || g.Maintenance != nil || g.Restore != nil:
		case isBackupDue(b, g, now) && !hasAdvancingStandby(s, g, isUnreachable):
			full := NeedsFullBackup(b, g, now) || g.Backups.Last.Interrupted() && g.Backups.Last.Full
			out = append(out, fsm.BackupBegin{
				Group: id, ID: fmt.Sprintf("%d-%d", id, s.Index), Full: full,
				By: fsm.Author{Kind: fsm.AuthorMatriarch},
			})
		}
	}
	return out
}

// RestoreTestsDue returns the commands that start the restore tests which are due: the first test of each repository,
// and the tests that restore_test_every schedules. A failed test is repeated after a day. It also returns the commands
// that end a running test whose node is removed or unreachable.
func RestoreTestsDue(s *fsm.State, now time.Time, isUnreachable func(fsm.NodeID) bool) (out []fsm.Command) {
	set := s.Cluster.Settings.Backups
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		run, last := g.Backups.RunningTest, g.Backups.LastTest
		if run != nil && (s.Nodes[run.Node].ID == "" || isUnreachable(run.Node)) {
			why := fsm.ReasonTesterSilent.With(s.Name(run.Node))
			out = append(out, fsm.RestoreTestOver{Group: id, ID: run.ID, Failed: why, Interrupted: true})
		}
		if run != nil || !g.IsOpen() || g.Maintenance != nil || g.Restore != nil || g.Backups.Run != nil {
			continue
		}
		begin := fsm.RestoreTestBegin{
			Group: id, ID: fmt.Sprintf("%d-%d", id, s.Index), By: fsm.Author{Kind: fsm.AuthorMatriarch},
		}
		if !set.SkipFirstTest && g.Op == nil {
			begin.Repo, begin.First = findUntestedRepository(g, now)
		}
		scheduled := set.TestEvery != 0 && (last == nil || now.Sub(last.At) >= set.TestEvery ||
			!last.Succeeded() && now.Sub(last.Ended) >= almostOneDay)
		if _, hasBackup := g.BackupToTest(0); begin.First || scheduled && hasBackup {
			out = append(out, begin)
		}
	}
	return out
}

// findUntestedRepository returns a repository that has a backup, has never passed a restore test, and may be tested
// now.
func findUntestedRepository(g fsm.Group, now time.Time) (id int, ok bool) {
	for _, r := range g.Backups.Repositories {
		if _, hasBackup := g.BackupToTest(r.ID); hasBackup && r.TestPassedAt.IsZero() && !now.Before(r.NextTest) {
			return r.ID, true
		}
	}
	return 0, false
}

// hasNewEmptyRepository reports whether a backup repository was added after the given time and has no backups yet.
func hasNewEmptyRepository(g fsm.Group, since time.Time) bool {
	return slices.ContainsFunc(g.Backups.Repositories, func(r fsm.Repository) bool {
		return r.IsUsable() && r.Since.After(since) && len(fsm.BackupsIn(g.Backups.Catalog, r.ID)) == 0
	})
}

// isBackupDue reports whether a group should start a backup now. The first backup starts at once, because archived WAL
// is useless without a base backup. Later backups start at the time of day in the setting backup_at.
func isBackupDue(b fsm.Backups, g fsm.Group, now time.Time) bool {
	last := g.Backups.Last
	if last.Interrupted() {
		return now.Sub(last.Ended) >= interruptedBackupDelay
	}
	if last != nil && hasNewEmptyRepository(g, last.Ended) {
		return true
	}
	if last != nil && !last.Succeeded() && now.Sub(last.Ended) < backupRetryDelay {
		return false
	}
	var began time.Time
	if usable := g.UsableBackups(); len(usable) > 0 {
		began = usable[len(usable)-1].Began
	}
	// A run that stored a backup or found bad pages is not repeated before the next time of day. Frequent repeats would
	// fill the repository, or expire the older backups in a repository that works.
	if last != nil && (last.Succeeded() || last.Stored || last.ChecksumErrors) && last.At.After(began) {
		began = last.At
	}
	if began.IsZero() {
		return true
	}
	at, err := time.Parse("15:04", b.At)
	if err != nil {
		return false
	}
	now = now.UTC()
	slot := time.Date(now.Year(), now.Month(), now.Day(), at.Hour(), at.Minute(), 0, 0, time.UTC)
	if slot.After(now) {
		slot = slot.AddDate(0, 0, -1)
	}
	return began.Before(slot)
}

// NeedsFullBackup reports whether the group's next backup must be a full backup. That is so if any repository cannot
// take an incremental backup, or has no usable full backup within the interval backup_full_every.
func NeedsFullBackup(settings fsm.Backups, g fsm.Group, now time.Time) bool {
	if len(g.Backups.Repositories) == 0 {
		return needsFullIn(settings, g, 0, now)
	}
	return slices.ContainsFunc(g.Backups.Repositories, func(r fsm.Repository) bool {
		return needsFullIn(settings, g, r.ID, now)
	})
}

func needsFullIn(b fsm.Backups, g fsm.Group, repo int, now time.Time) bool {
	return !CanAddIncremental(g, repo) || !slices.ContainsFunc(g.UsableBackupsIn(repo), func(k fsm.Backup) bool {
		return k.Full && now.Sub(k.Began) < b.FullEvery-(24*time.Hour-almostOneDay)
	})
}

// CanAddIncremental reports whether an incremental backup may be added to a repository. Backup tools base it on the
// repository's newest backup, so that backup must be usable.
func CanAddIncremental(g fsm.Group, repo int) bool {
	all := fsm.BackupsIn(g.Backups.Catalog, repo)
	return len(all) > 0 && g.CheckBackup(all[len(all)-1]) == fsm.BackupUsable
}
