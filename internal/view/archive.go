package view

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

// Archive is the state of a group's WAL archive.
type Archive struct {
	Behind  *int64    `json:"behind,omitempty"` // bytes of WAL that are not archived; nil: unknown
	Until   time.Time `json:"until,omitzero"`   // the time of its last transaction
	Backups bool      `json:"backups"`          // Matriarch takes the backups, so From and To are known.
	From    time.Time `json:"recoverable_from,omitzero"`
	To      time.Time `json:"recoverable_to,omitzero"` // zero until WAL after From is archived

	PassedTests []PassedRestoreTest `json:"passed_restore_tests,omitempty"` // one for each repository
}

// PassedRestoreTest records when a test restore of a backup from one backup repository last succeeded.
type PassedRestoreTest struct {
	Repo int       `json:"repo"`        // Repo is an fsm.Repository.ID.
	At   time.Time `json:"at,omitzero"` // At is zero if no test has passed.
}

// newArchive builds the description of a group's WAL archive. It returns nil if the group's WAL is not archived.
func newArchive(s *fsm.State, g fsm.Group) *Archive {
	a := Archive{Until: g.Archived.To, Backups: s.Cluster.Settings.Backups.Tool != ""}
	primary := s.Nodes[g.Lease.Holder].Report
	if !a.Backups && primary.Archived.Timeline == 0 && !primary.Conditions.Has(fsm.ArchiveFailing) {
		return nil
	}
	if primary.Replay != 0 {
		a.Behind = lagBehind(primary.Replay, g.Archived.LSN)
	}
	a.From, a.To = s.RecoverableRange(g)
	if a.To.Before(a.From) {
		a.To = time.Time{}
	}
	for _, r := range g.Backups.Repositories {
		a.PassedTests = append(a.PassedTests, PassedRestoreTest{r.ID, r.TestPassedAt})
	}
	return &a
}

// DescribeDefect says why a backup is not usable. It returns an empty string for a usable backup.
func DescribeDefect(g fsm.Group, b fsm.Backup) string {
	switch defect := g.CheckBackup(b); defect {
	case fsm.BackupUsable:
		return ""
	case fsm.BackupChecksumErrors:
		return "damaged: " + b.Failed
	case fsm.BackupDamaged:
		return "damaged: run 'matriarch backup verify'"
	default:
		return "unusable: " + wording.Defect(defect)
	}
}
