package decide

import (
	"slices"

	"matriarch/fsm"
)

// ArchiveView holds the inputs of the decision about a WAL file that PostgreSQL has passed to archive_command.
type ArchiveView struct {
	State      *fsm.State
	Self       fsm.NodeID
	File       fsm.WALFile
	Enabled    bool // WAL archiving is enabled.
	CanCompare bool // The backup tool can compare a file with the archived file of the same name.
	// Lineage returns the epoch that has created each of this node's timelines.
	Lineage func() map[fsm.Timeline]fsm.Epoch
}

// Verdict says what archive_command does with a WAL file.
type Verdict string

// These are the verdicts.
const (
	Discard Verdict = "discard" // PostgreSQL may remove the file.
	Upload  Verdict = "upload"
	Keep    Verdict = "keep" // PostgreSQL keeps the file and retries later.
)

// ArchiveRules decide whether archive_command uploads, discards or keeps a WAL file. The first matching rule applies.
var ArchiveRules = []Rule[ArchiveView, Verdict]{
	{
		ID: "A10", Name: "WAL archiving is off",
		When:   func(v ArchiveView) bool { return !v.Enabled },
		Action: Discard,
	},
	{
		ID: "A20", Name: "the WAL file is already archived",
		Why: "every member retains its WAL until it is archived, because any member may become primary",
		When: func(v ArchiveView) bool {
			return v.isInCurrentHistory() && v.group().Archived.Has(v.File.Timeline, v.File.End)
		},
		Action: Discard,
	},
	{
		ID: "A30", Name: "the primary archives its WAL",
		Why: "only one node archives, and only recorded timelines, so two histories never share a file name",
		When: func(v ArchiveView) bool {
			begins, all := v.group().InHistory(v.File)
			return v.isRecordedPrimary() && (all || begins && v.File.Kind == fsm.Partial)
		},
		Action: Upload,
	},
	{
		ID: "A35", Name: "a member with a full disk archives while the group has no primary",
		Why:    "a promotion needs space, and only archived WAL may be removed",
		When:   ArchiveView.mustArchiveToMakeRoom,
		Action: Upload,
	},
	{
		ID: "A40", Name: "the WAL file is on an abandoned timeline",
		Why: "the primary's WAL has every acknowledged commit of that timeline",
		When: func(v ArchiveView) bool {
			last, _ := v.group().LastGrant()
			return v.isRecordedPrimary() ||
				v.File.Timeline < last.Timeline && v.group().IsOpen() && !v.isInCurrentHistory()
		},
		Action: Discard,
	},
	{
		ID: "A50", Name: "a standby cannot compare the WAL file with the archive",
		Why: "most archive commands fail on an existing file, so a standby does not repeat the primary's work; " +
			"after a failover the archive may have a gap",
		When:   func(v ArchiveView) bool { return !v.CanCompare && !v.mustArchiveOwnFile() },
		Action: Discard,
	},
	{
		ID: "A60", Name: "waiting for the primary to archive the WAL file",
		Why:    "this node archives the file if it becomes primary before the file is archived",
		When:   always[ArchiveView],
		Action: Keep,
	},
}

// ArchiveVerdict decides whether archive_command uploads, discards or keeps a WAL file. It also returns the id of the
// matching rule.
func ArchiveVerdict(v ArchiveView) (verdict Verdict, rule string) {
	decision := evaluate(ArchiveRules, v)
	return decision.Action, decision.Rule
}

func (v ArchiveView) group() fsm.Group { return v.State.Groups[v.State.Nodes[v.Self].Group] }

func (v ArchiveView) isInCurrentHistory() bool { _, all := v.group().InHistory(v.File); return all }

// isRecordedPrimary reports whether this node holds the lease and has been promoted, and the new timeline is already
// recorded in the cluster state.
func (v ArchiveView) isRecordedPrimary() bool {
	g := v.group()
	return g.Lease.Holder == v.Self && g.IsPromotedIn(g.Lease.Epoch)
}

// mustArchiveToMakeRoom reports whether this node has a full disk, no primary archives, and the file is a copy of one
// that the last primary would have archived. Other members may upload the same file, so the tool must compare them.
func (v ArchiveView) mustArchiveToMakeRoom() bool {
	g := v.group()
	if !v.CanCompare || v.File.Kind != fsm.Segment || g.HasHolder() && g.IsPromotedIn(g.Lease.Epoch) ||
		!v.State.Nodes[v.Self].Report.Conditions.Has(fsm.FaultDiskFull, fsm.FaultNoSpace) {
		return false
	}
	g = g.UpToLastPromotion()
	epoch, isRecorded := g.TimelineEpochs()[v.File.Timeline]
	_, all := g.InHistory(v.File)
	return all && isRecorded && v.Lineage()[v.File.Timeline] == epoch
}

// mustArchiveOwnFile reports whether this node has written the file itself, and is or may become primary. No other
// node has archived such a file. Every server starts as a standby, and a promotion writes its history file before the
// timeline is recorded, so archive_command can run before the node counts as the primary.
func (v ArchiveView) mustArchiveOwnFile() bool {
	g := v.group()
	if len(g.Grants) == 0 { // An adopted server starts before its first timeline is recorded.
		return true
	}
	i := slices.IndexFunc(g.Grants, func(grant fsm.Grant) bool { return grant.Timeline == v.File.Timeline })
	if i >= 0 {
		return g.Grants[i].Holder == v.Self && (!g.HasHolder() || g.Lease.Holder == v.Self)
	}
	isOlder := slices.ContainsFunc(g.Grants, func(grant fsm.Grant) bool { return grant.Timeline > v.File.Timeline })
	return g.Lease.Holder == v.Self && !isOlder
}

// MayFetchFromArchive reports whether the standby self may restore a WAL file from the archive. The whole file must
// belong to the current primary's timeline history. That excludes the segment in which a timeline forks, because the
// rest of that segment belongs to the abandoned timeline. The primary's epoch must not be older than promisedEpoch, the
// oldest epoch that the standby may still follow.
func MayFetchFromArchive(s *fsm.State, self fsm.NodeID, promisedEpoch fsm.Epoch, f fsm.WALFile) bool {
	g := s.Groups[s.Nodes[self].Group]
	last, _ := g.LastGrant()
	_, all := g.InHistory(f)
	return all && g.HasHolder() && g.Lease.Holder != self && last.Epoch == g.Lease.Epoch &&
		!g.Lease.Epoch.Less(promisedEpoch)
}

// IsTimelineUnrecorded reports whether f is the history file of a timeline whose epoch the standby self has not
// recorded in lineage yet. The standby must not restore that file from the archive: PostgreSQL would switch to the
// timeline, and the standby would appear to have an unrelated history.
func IsTimelineUnrecorded(s *fsm.State, self fsm.NodeID, lineage map[fsm.Timeline]fsm.Epoch, f fsm.WALFile) bool {
	epoch, known := s.Groups[s.Nodes[self].Group].TimelineEpochs()[f.Timeline]
	return f.Kind == fsm.TimelineHistory && known && lineage[f.Timeline] != epoch
}

// ReservedTimelines returns, in ascending order, the timeline numbers that the next promotion must skip. They are
// numbers that an abandoned promotion has used, or that an unmanaged server has archived to the same repository.
// PostgreSQL chooses the first number for which it finds no history file, so it could reuse such a number. The two
// timelines would then collide in the archive.
func ReservedTimelines(g fsm.Group) (reserved []fsm.Timeline) {
	last, _ := g.LastGrant()
	if last.Timeline != 0 || last.From.IsZero() {
		return nil
	}
	var current fsm.Timeline
	highest := g.Former.Timeline // A major upgrade starts again at timeline 1.
	for _, gr := range g.Grants {
		highest = max(highest, gr.Timeline)
		if gr.Epoch == last.From {
			current = gr.Timeline
		}
	}
	for _, tl := range g.Backups.Foreign {
		highest = max(highest, tl)
	}
	for tl := current + 1; current != 0 && tl <= highest; tl++ {
		reserved = append(reserved, tl)
	}
	return reserved
}
