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
	{
		ID: "B10", Name: "cloning from a member was requested",
		Why:    "replica_sources or reinit --from selects a member",
		When:   func(v SourceView) bool { return v.requestedSource() == SourceMember },
		Action: SourceMember,
	},
	{
		ID: "B20", Name: "there is no usable backup",
		Why: "a backup cannot catch up with the primary if it precedes a gap in the WAL archive, or is on a " +
			"timeline that a restore or a failover abandoned",
		When:   func(v SourceView) bool { return v.backup.Label == "" },
		Action: SourceMember,
	},
	{
		ID: "B30", Name: "WAL archiving is failing",
		Why: "a clone from a member includes the WAL that is not archived",
		When: func(v SourceView) bool {
			return v.State.Nodes[v.State.Groups[v.Group].Lease.Holder].Report.ArchiveError() != ""
		},
		Action: SourceMember,
	},
	{
		ID: "B40", Name: "restoring the newest backup has already failed on this node",
		Why:    "the backup is tried again only at an operator's request",
		When:   func(v SourceView) bool { return v.Requested == "" && v.FailedBackup == v.backup.Label },
		Action: SourceMember,
	},
	{
		ID: "B50", Name: "cloning from a backup was requested",
		Why:    "replica_sources or reinit --from-backup selects a backup",
		When:   func(v SourceView) bool { return v.requestedSource() == SourceBackup },
		Action: SourceBackup,
	},
	{
		ID: "B60", Name: "the WAL since the backup is less than 30% of the data",
		Why: "restoring a backup puts no load on the members",
		When: func(v SourceView) bool {
			end := max(v.State.Groups[v.Group].Archived.LSN, v.backup.Stop)
			return int64(end-v.backup.Start) < v.backup.Size/100*maxWALPercent
		},
		Action: SourceBackup,
	},
	{
		ID: "B70", Name: "too much WAL was written since the backup",
		Why:    "cloning a member is faster than replaying that WAL",
		When:   always[SourceView],
		Action: SourceMember,
	},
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
