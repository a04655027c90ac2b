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
}

// SourceRule is one rule for choosing the source of a clone. If When is true, the standby is cloned from the source
// Then.
type SourceRule struct {
	ID, Name, Why string
	When          func(SourceView, fsm.Backup) bool
	Then          string // SourceBackup or SourceMember
}

// SourceRules decide whether a standby is cloned from a backup or from a member. The first matching rule applies.
var SourceRules = []SourceRule{
	{
		"B10", "cloning from a member was requested", "replica_sources or reinit --from selects a member",
		func(v SourceView, _ fsm.Backup) bool { return v.requestedSource() == SourceMember }, SourceMember,
	},
	{
		"B20", "there is no usable backup",
		"a backup cannot catch up with the primary if it precedes a gap in the WAL archive, or is on a timeline that " +
			"a restore or a failover abandoned",
		func(_ SourceView, b fsm.Backup) bool { return b.Label == "" }, SourceMember,
	},
	{
		"B30", "WAL archiving is failing", "a clone from a member includes the WAL that is not archived",
		func(v SourceView, _ fsm.Backup) bool {
			return v.State.Nodes[v.State.Groups[v.Group].Lease.Holder].Report.ArchiveError() != ""
		}, SourceMember,
	},
	{
		"B40", "restoring the newest backup has already failed on this node",
		"the backup is tried again only at an operator's request",
		func(v SourceView, b fsm.Backup) bool { return v.Requested == "" && v.FailedBackup == b.Label }, SourceMember,
	},
	{
		"B50", "cloning from a backup was requested", "replica_sources or reinit --from-backup selects a backup",
		func(v SourceView, _ fsm.Backup) bool { return v.requestedSource() == SourceBackup }, SourceBackup,
	},
	{
		"B60", "the WAL since the backup is less than 30% of the data",
		"restoring a backup puts no load on the members",
		func(v SourceView, b fsm.Backup) bool {
			return int64(max(v.State.Groups[v.Group].Archived.LSN, b.Stop)-b.Start) < b.Size/100*maxWALPercent
		}, SourceBackup,
	},
	{
		"B70", "too much WAL was written since the backup", "cloning a member is faster than replaying that WAL",
		func(SourceView, fsm.Backup) bool { return true }, SourceMember,
	},
}

// ChooseCloneSource decides whether a standby is cloned from a backup or from a member. It returns the matching rule,
// whose field Then names the source, and the group's newest usable backup.
func ChooseCloneSource(v SourceView) (rule SourceRule, b fsm.Backup) {
	g := v.State.Groups[v.Group]
	b, _ = g.BackupFor(g.UsableBackups(), time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC))
	for _, rule = range SourceRules {
		if rule.When(v, b) {
			break
		}
	}
	return rule, b
}

func (v SourceView) requestedSource() string {
	return cmp.Or(v.Requested, v.State.Cluster.Settings.ReplicaSources)
}
