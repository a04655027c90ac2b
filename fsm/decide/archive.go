package decide

import "matriarch/fsm"

// ArchiveView holds the inputs for the answer to PostgreSQL's archive_command.
type ArchiveView struct {
	State      *fsm.State
	Self       fsm.NodeID
	File       fsm.WALFile
	Enabled    bool // The WAL is archived at all.
	CanCompare bool // The tool can compare a file with the archived file of the same name.
}

// Verdict says what happens to a WAL file.
type Verdict string

// These are the verdicts.
const (
	Discard Verdict = "forget" // PostgreSQL may remove the file.
	Upload  Verdict = "hand in"
	Keep    Verdict = "keep" // PostgreSQL keeps the file and asks again.
)

// ArchiveRule is one row of the table.
type ArchiveRule struct {
	ID, Name, Why string
	When          func(ArchiveView) bool
	Then          Verdict
}

// ArchiveRules is ordered: the first row that holds decides.
var ArchiveRules = []ArchiveRule{
	{
		"A10", "archiving is off", "",
		func(v ArchiveView) bool { return !v.Enabled }, Discard,
	},
	{
		"A20", "the file is archived", "every member keeps its WAL until then, as it may be the next primary",
		func(v ArchiveView) bool {
			return v.isInCurrentHistory() && v.group().Archived.Has(v.File.Timeline, v.File.End)
		}, Discard,
	},
	{
		"A30", "a primary archives its WAL",
		"one node of a group archives, and only recorded timelines, so two histories never share a file name",
		func(v ArchiveView) bool {
			begins, all := v.group().InHistory(v.File)
			return v.isRecordedPrimary() && (all || begins && v.File.Kind == fsm.Partial)
		}, Upload,
	},
	{
		"A40", "an abandoned timeline", "the primary's WAL has every acknowledged commit of that timeline",
		func(v ArchiveView) bool {
			last, _ := v.group().LastGrant()
			return v.isRecordedPrimary() ||
				v.File.Timeline < last.Timeline && v.group().IsOpen() && !v.isInCurrentHistory()
		}, Discard,
	},
	{
		"A50", "a standby whose archive cannot be compared",
		"most archive commands refuse a file that is there, so it must not come twice: " +
			"after a failover the archive may lack WAL",
		func(v ArchiveView) bool { return !v.CanCompare }, Discard,
	},
	{
		"A60", "waiting for the archive",
		"this node archives the file if it becomes primary before the file is archived",
		always[ArchiveView], Keep,
	},
}

// ArchiveVerdict returns the verdict on a WAL file, and the id of the rule that decided.
func ArchiveVerdict(v ArchiveView) (verdict Verdict, rule string) {
	for _, r := range ArchiveRules {
		if r.When(v) {
			return r.Then, r.ID
		}
	}
	return Keep, ""
}

func (v ArchiveView) group() fsm.Group { return v.State.Groups[v.State.Nodes[v.Self].Group] }

func (v ArchiveView) isInCurrentHistory() bool { _, all := v.group().InHistory(v.File); return all }

// isRecordedPrimary reports whether this node holds the lease and its timeline is recorded.
func (v ArchiveView) isRecordedPrimary() bool {
	g := v.group()
	return g.Lease.Holder == v.Self && g.IsPromotedIn(g.Lease.Epoch)
}

// MayFetchFromArchive reports whether a standby may get a file from the archive, which requires that its primary has
// all of that file too. The end of a segment in which a timeline was left belongs to another history.
func MayFetchFromArchive(s *fsm.State, self fsm.NodeID, promised fsm.Epoch, f fsm.WALFile) bool {
	g := s.Groups[s.Nodes[self].Group]
	last, _ := g.LastGrant()
	_, all := g.InHistory(f)
	return all && g.HasHolder() && g.Lease.Holder != self && last.Epoch == g.Lease.Epoch && !g.Lease.Epoch.Less(promised)
}

// IsTimelineUnrecorded reports whether an archive-only standby asks for a timeline before its agent has recorded which
// epoch made that timeline. The standby's restore_command is always set, and with that WAL its data would count as
// another history.
func IsTimelineUnrecorded(s *fsm.State, self fsm.NodeID, lineage map[fsm.Timeline]fsm.Epoch, f fsm.WALFile) bool {
	n := s.Nodes[self]
	made, known := s.Groups[n.Group].Lineage()[f.Timeline]
	return n.Tags.NoStream && known && lineage[f.Timeline] != made
}

// ReservedTimelines lists, in order, the timeline numbers that the coming promotion must not use. PostgreSQL takes the
// first number for which it finds no history file, and two timelines with one number would collide in the archive.
// Numbers are reserved after a promotion that no standby followed, and if another server archives to the same place.
func ReservedTimelines(g fsm.Group) (taken []fsm.Timeline) {
	last, _ := g.LastGrant()
	if last.Timeline != 0 || last.From.IsZero() {
		return nil
	}
	var stands, most fsm.Timeline
	for _, gr := range g.Grants {
		most = max(most, gr.Timeline)
		if gr.Epoch == last.From {
			stands = gr.Timeline
		}
	}
	for _, tl := range g.Backups.Foreign {
		most = max(most, tl)
	}
	for tl := stands + 1; stands != 0 && tl <= most; tl++ {
		taken = append(taken, tl)
	}
	return taken
}
