package wording

import (
	"fmt"

	"matriarch/fsm"
)

// Defect says why a backup is not usable. It is empty for BackupUsable.
func Defect(d fsm.BackupDefect) string {
	return map[fsm.BackupDefect]string{
		fsm.BackupChecksumErrors:  "it has checksum errors",
		fsm.BackupAbandoned:       "it is on an abandoned timeline",
		fsm.BackupBeforeArchiving: "WAL archiving was interrupted after this backup",
		fsm.BackupUnreachable:     "its repository cannot be read",
		fsm.BackupHistoryMissing:  "the timeline history is missing from its repository",
		fsm.BackupDamaged:         "its files are damaged",
		fsm.BackupWALMissing:      "later WAL is missing or damaged",
		fsm.BackupTestFailed:      "it failed a restore test",
	}[d]
}

// RepositoryName returns the display name of a backup repository. pgBackRest numbers its repositories, so the ID 2
// gives "repo2". The ID 0, which stands for an unnumbered repository, gives "the repository".
func RepositoryName(id int) string {
	if id == 0 {
		return "the repository"
	}
	return fmt.Sprint("repo", id)
}

// RepositoryProblem says why no backup in a repository can be restored. It is empty for a usable repository.
func RepositoryProblem(r fsm.Repository) string {
	switch name := RepositoryName(r.ID); {
	case r.Unavailable != "":
		return name + " cannot be read: " + r.Unavailable
	case r.MissingHistory != 0:
		return fmt.Sprintf("the history file of timeline %d is missing or damaged in %s", r.MissingHistory, name)
	}
	return ""
}

// Gap says which WAL segments are missing or damaged.
func Gap(gap fsm.WALGap) string {
	switch {
	case gap.Damaged && gap.Segments == 1:
		return "WAL segment " + gap.First + " is damaged in the archive"
	case gap.Damaged:
		return fmt.Sprintf("%d WAL segments, %s to %s, are damaged or missing in the archive",
			gap.Segments, gap.First, gap.Last)
	case gap.Segments == 1:
		return "WAL segment " + gap.First + " is missing from the archive"
	}
	return fmt.Sprintf("%d WAL segments, %s to %s, are missing from the archive", gap.Segments, gap.First, gap.Last)
}

// GapIn says which WAL segments are missing or damaged in the archive. If the group has several repositories, the text
// begins with the repository's name.
func GapIn(backups fsm.GroupBackups, gap fsm.WALGap) string {
	if len(backups.Repositories) > 1 {
		return RepositoryName(gap.Repo) + ": " + Gap(gap)
	}
	return Gap(gap)
}

// Retention says which backups do not expire.
func Retention(b fsm.Backups) string {
	full := fmt.Sprintf("the newest %d full backups (backup_keep)", b.Keep)
	if b.Keep == 1 {
		full = "the newest full backup (backup_keep)"
	}
	if b.Window() == 0 {
		return full
	}
	return fmt.Sprintf("the backups for the last %s (backup_window), and %s", fsm.FormatDuration(b.Window()), full)
}
