package decide

import (
	"slices"

	"matriarch/fsm"
)

// Expiry is what retention removes from one repository.
type Expiry struct {
	// Labels names the backups to remove, oldest first. The backups that depend on them are removed, too.
	Labels []string
	// OldestKept is the label of the full backup before which everything expires. It is empty while the repository
	// has too few usable full backups.
	OldestKept string
}

// PlanExpiry applies the retention rules of decision 87 to one repository of a group. Only usable full backups count
// towards keep, so an unusable backup never displaces a usable one.
func PlanExpiry(g fsm.Group, repo, keep int) (plan Expiry) {
	if !g.Backups.Repository(repo).IsUsable() || IsExpirySuspended(g, repo) {
		return plan
	}
	all := fsm.BackupsIn(g.Backups.Catalog, repo)
	var usableFull []int
	for i, b := range all {
		if b.Full && g.CheckBackup(b) == fsm.BackupUsable {
			usableFull = append(usableFull, i)
		}
	}
	oldestKept := 0
	if len(usableFull) >= keep {
		oldestKept = usableFull[len(usableFull)-keep]
		plan.OldestKept = all[oldestKept].Label
	}
	for i, b := range all {
		if i < oldestKept && b.Full || i >= oldestKept && isRedundantChecksumFailure(g, all, i, keep) {
			plan.Labels = append(plan.Labels, b.Label)
		}
	}
	return plan
}

// IsExpirySuspended reports whether a restore or a restore test keeps all backups in a repository from expiring.
func IsExpirySuspended(g fsm.Group, repo int) bool {
	// A running restore or restore test may be reading a backup that would expire.
	if g.Restore != nil || g.Backups.RunningTest != nil {
		return true
	}
	// After a failed test, an older backup may be the only one that can be restored.
	return g.Backups.Repository(repo).Unrestorable
}

// isRedundantChecksumFailure reports whether all[i] has checksum errors and is of no use even for a restore by
// hand: usable backups precede and follow it, or at least `keep` newer full backups also have checksum errors. Without
// this rule a bad page would add a full backup to the repository every day.
func isRedundantChecksumFailure(g fsm.Group, all []fsm.Backup, i, keep int) bool {
	if g.CheckBackup(all[i]) != fsm.BackupChecksumErrors || i+1 < len(all) && !all[i+1].Full {
		return false
	}
	isUsable := func(b fsm.Backup) bool { return g.CheckBackup(b) == fsm.BackupUsable }
	newerFailures := 0
	for _, b := range all[i+1:] {
		if b.Full && g.CheckBackup(b) == fsm.BackupChecksumErrors {
			newerFailures++
		}
	}
	return newerFailures >= keep || slices.ContainsFunc(all[:i], isUsable) && slices.ContainsFunc(all[i+1:], isUsable)
}
