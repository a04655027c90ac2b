package decide

import (
	"cmp"
	"time"

	"matriarch/fsm"
)

// These are the values of replica_sources, besides "auto".
const (
	SourceBackup = "backup"
	SourceMember = "member"
)

// maxWALPercent limits the WAL that must be replayed after restoring a backup, in per cent of the backup's size. With
// more WAL, a standby is cloned from a member instead.
const maxWALPercent = 30

// SourceView holds the inputs for choosing whether a standby is cloned from a backup or from a member.
type SourceView struct {
	State        *fsm.State
	Group        fsm.GroupID
	Requested    string // Requested is the source that an operator chose. It overrides replica_sources.
	FailedBackup string // FailedBackup is the label of a backup that this node has failed to restore.

	backup fsm.Backup // ChooseCloneSource sets backup to the newest usable backup, if there is one.
}

// SourceRules decide whether a standby is cloned from a backup or from a member. The first matching rule applies.
var SourceRules = []Rule[SourceView, string]{
	fixedRule("B10", "cloning from a member was requested", "replica_sources or reinit --from selects a member",
		func(v SourceView) bool { return v.requestedSource() == SourceMember }, SourceMember),
	fixedRule("B20", "there is no usable backup",
		"a backup cannot catch up with the primary if it precedes a gap in the WAL archive, or is on a timeline that "+
			"a restore or a failover abandoned",
		func(v SourceView) bool { return v.backup.Label == "" }, SourceMember),
	fixedRule("B30", "WAL archiving is failing", "a clone from a member includes the WAL that is not archived",
		func(v SourceView) bool {
			return v.State.Nodes[v.State.Groups[v.Group].Lease.Holder].Report.ArchiveError() != ""
		}, SourceMember),
	fixedRule("B40", "restoring the newest backup has already failed on this node",
		"the backup is tried again only at an operator's request",
		func(v SourceView) bool { return v.Requested == "" && v.FailedBackup == v.backup.Label }, SourceMember),
	fixedRule("B50", "cloning from a backup was requested", "replica_sources or reinit --from-backup selects a backup",
		func(v SourceView) bool { return v.requestedSource() == SourceBackup }, SourceBackup),
	fixedRule("B60", "the WAL since the backup is less than 30% of the data",
		"restoring a backup puts no load on the members",
		func(v SourceView) bool {
			end := max(v.State.Groups[v.Group].Archived.LSN, v.backup.Stop)
			return int64(end-v.backup.Start) < v.backup.Size/100*maxWALPercent
		}, SourceBackup),
	fixedRule("B70", "too much WAL was written since the backup", "cloning a member is faster than replaying that WAL",
		always[SourceView], SourceMember),
}

// ChooseCloneSource decides whether a standby is cloned from a backup or from a member. The action is SourceBackup or
// SourceMember. It also returns the group's newest usable backup.
func ChooseCloneSource(v SourceView) (Decision[string], fsm.Backup) {
	g := v.State.Groups[v.Group]
	v.backup, _ = g.BackupFor(g.UsableBackups(), time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC))
	return evaluate(SourceRules, v), v.backup
}

func (v SourceView) requestedSource() string {
	return cmp.Or(v.Requested, v.State.Cluster.Settings.ReplicaSources)
}
