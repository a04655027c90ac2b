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
		"B10", "a member was asked for", "by replica_sources or reinit --from",
		func(v SourceView, _ fsm.Backup) bool { return v.requestedSource() == SourceMember }, SourceMember,
	},
	{
		"B20", "the group has no usable backup",
		"a backup from before a gap in the archive, or of a history that a restore or a failover has left, " +
			"does not lead to the primary",
		func(_ SourceView, b fsm.Backup) bool { return b.Label == "" }, SourceMember,
	},
	{
		"B30", "the archive takes no WAL", "a clone from a member takes over the WAL that is not archived",
		func(v SourceView, _ fsm.Backup) bool {
			return v.State.Nodes[v.State.Groups[v.Group].Lease.Holder].Report.ArchiveError() != ""
		}, SourceMember,
	},
	{
		"B40", "the newest backup has failed on this node", "it is tried again only when an operator asks",
		func(v SourceView, b fsm.Backup) bool { return v.Requested == "" && v.FailedBackup == b.Label }, SourceMember,
	},
	{
		"B50", "a backup was asked for", "by replica_sources or reinit --from-backup",
		func(v SourceView, _ fsm.Backup) bool { return v.requestedSource() == SourceBackup }, SourceBackup,
	},
	{
		"B60", "the WAL since the backup is less than 30% of the data", "a restore spares the members",
		func(v SourceView, b fsm.Backup) bool {
			return int64(max(v.State.Groups[v.Group].Archived.LSN, b.Stop)-b.Start) < b.Size/100*maxWALPercent
		}, SourceBackup,
	},
	{
		"B70", "much WAL was written since the backup", "copying is quicker than replaying",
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
