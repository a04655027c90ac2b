package fsm

import (
	"slices"
	"time"
)

// BackupDefect is the reason why a backup cannot be restored to every time since its end (decision 87).
type BackupDefect string

// The defects, in the order in which BackupFacts.Check looks for them.
const (
	BackupUsable          BackupDefect = ""
	BackupChecksumErrors  BackupDefect = "checksum_errors"
	BackupAbandoned       BackupDefect = "abandoned_timeline"
	BackupBeforeArchiving BackupDefect = "before_archiving"
	BackupUnreachable     BackupDefect = "repository_unavailable"
	BackupHistoryMissing  BackupDefect = "history_missing"
	BackupDamaged         BackupDefect = "damaged"
	BackupWALMissing      BackupDefect = "wal_missing"
	BackupTestFailed      BackupDefect = "restore_test_failed"
)

// IsPermanent reports whether no repair of the repository can remove the defect.
func (d BackupDefect) IsPermanent() bool {
	return d == BackupChecksumErrors || d == BackupAbandoned || d == BackupBeforeArchiving
}

// BackupFacts is what is known about one backup besides the tool's own listing. A cluster takes the facts from its
// state (Group.CheckBackup). A program without that state reads them from the repository.
type BackupFacts struct {
	Abandoned      bool // The backup is not in the history of the target timeline.
	Unreachable    bool // The backup's repository cannot be found or read.
	HistoryMissing bool // That repository is missing the history file of the timeline that recovery follows.
	Damaged        bool // Verification found the backup damaged, or a backup that it depends on.
	TestFailed     bool // The backup, or a backup that it depends on, failed its last restore test.
	ArchivedFrom   LSN  // WAL has been archived without interruption from this position on.
	CompleteFrom   LSN  // The backup's repository has all archived WAL from this position on.
}

// Check returns the first defect of a backup, or BackupUsable. This is the only definition of a usable backup.
func (f BackupFacts) Check(b Backup) BackupDefect {
	switch {
	case b.Failed != "":
		return BackupChecksumErrors
	case f.Abandoned:
		return BackupAbandoned
	case b.Start < f.ArchivedFrom:
		return BackupBeforeArchiving
	case f.Unreachable:
		return BackupUnreachable
	case f.HistoryMissing:
		return BackupHistoryMissing
	case f.Damaged:
		return BackupDamaged
	case b.Start < f.CompleteFrom:
		return BackupWALMissing
	case f.TestFailed:
		return BackupTestFailed
	}
	return BackupUsable
}

// CheckBackup returns the first defect of one of the group's backups, or BackupUsable.
func (g Group) CheckBackup(b Backup) BackupDefect {
	repo := g.Backups.Repository(b.Repo)
	facts := BackupFacts{
		Abandoned:      g.LastPromotion().Timeline != 0 && !g.historyContains(b),
		Unreachable:    repo.Unavailable != "",
		HistoryMissing: repo.MissingHistory != 0,
		Damaged:        g.IsDamaged(b),
		TestFailed:     dependsOnAny(g.Backups.Catalog, b, repo.FailedBackups),
		ArchivedFrom:   g.Archived.Gap,
	}
	for _, h := range g.Backups.Gaps {
		if h.Repo == b.Repo {
			facts.CompleteFrom = max(facts.CompleteFrom, h.End)
		}
	}
	return facts.Check(b)
}

// UsableBackups returns the backups without a defect, oldest first.
func (g Group) UsableBackups() (usable []Backup) {
	for _, b := range g.Backups.Catalog {
		if g.CheckBackup(b) == BackupUsable {
			usable = append(usable, b)
		}
	}
	return usable
}

// UsableBackupsIn returns the backups without a defect in one repository, oldest first.
func (g Group) UsableBackupsIn(repo int) []Backup { return BackupsIn(g.UsableBackups(), repo) }

// BackupsIn returns the backups that are stored in one repository, in their given order.
func BackupsIn(all []Backup, repo int) []Backup {
	return slices.DeleteFunc(slices.Clone(all), func(b Backup) bool { return b.Repo != repo })
}

// backupChain returns the backups among all that a restore of b reads: the preceding full backup of its repository,
// and the backups from there up to b. The result is empty if b is not among all, which must be ordered oldest first.
func backupChain(all []Backup, b Backup) (chain []Backup) {
	for _, k := range BackupsIn(all, b.Repo) {
		if k.Full {
			chain = nil
		}
		if chain = append(chain, k); k.Label == b.Label {
			return chain
		}
	}
	return nil
}

// dependsOnAny reports whether b, or a backup among all that b depends on, has one of the labels.
func dependsOnAny(all []Backup, b Backup, labels []string) bool {
	return len(labels) > 0 &&
		slices.ContainsFunc(backupChain(all, b), func(k Backup) bool { return slices.Contains(labels, k.Label) })
}

// BackupFor returns the backup from which a restore to a time starts: the newest usable backup that ended by then.
// Without such a backup it falls back on a backup whose defect need not affect this restore.
func (g Group) BackupFor(all []Backup, to time.Time) (from Backup, ok bool) {
	best := 0
	for _, b := range all {
		if rank := g.rankForRestore(b); rank > 0 && rank >= best && !b.Ended.After(to) {
			from, best = b, rank
		}
	}
	return from, best > 0
}

// rankForRestore is higher for the better start of a restore, and 0 if a restore must not start from the backup.
func (g Group) rankForRestore(b Backup) int {
	switch g.CheckBackup(b) {
	case BackupUsable:
		return 3
	case BackupWALMissing, BackupTestFailed: // The gap may follow the target, and a test may fail because of its host.
		return 2
	case BackupDamaged: // The files may have been repaired.
		return 1
	case BackupUnreachable, BackupHistoryMissing:
		if !g.IsOpen() { // Only a primary checks the repository, so a repair would have gone unnoticed.
			return 1
		}
	}
	return 0
}
