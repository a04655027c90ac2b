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

	Discarded   []Period            `json:"discarded,omitempty"`            // the exceptions from the range From to To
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
	a.Discarded = ListDiscardedPeriods(g.PastRestores, a.From)
	for _, r := range g.Backups.Repositories {
		a.PassedTests = append(a.PassedTests, PassedRestoreTest{r.ID, r.TestPassedAt})
	}
	return &a
}

// Period is the time between two moments.
type Period struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// ListDiscardedPeriods returns the periods that point-in-time restores have discarded, and that end after the earliest
// recoverable time. It merges overlapping periods. The restores must be sorted by their end.
func ListDiscardedPeriods(restores []fsm.PastRestore, earliest time.Time) (periods []Period) {
	for _, r := range restores {
		// The end is rounded up to a whole second, so that the printed time is a valid recovery target.
		p := Period{From: r.To, To: r.From.Add(time.Second - 1).Truncate(time.Second)}
		for len(periods) > 0 && p.From.Before(periods[len(periods)-1].To) {
			if previous := periods[len(periods)-1]; previous.From.Before(p.From) {
				p.From = previous.From
			}
			periods = periods[:len(periods)-1]
		}
		if !earliest.IsZero() && r.From.After(earliest) {
			periods = append(periods, p)
		}
	}
	return periods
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
