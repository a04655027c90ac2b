package fsm

import (
	"slices"
	"time"
)

func init() { register(sanitizeText, ArchiveChecked{}) }

// Archived says how far a group's WAL is archived without a gap.
type Archived struct {
	Timeline Timeline  `json:"timeline,omitempty"`
	LSN      LSN       `json:"lsn,omitempty"` // LSN is the first position that is not archived.
	To       time.Time `json:"to,omitzero"`   // To is the time of the last archived transaction.
	Gap      LSN       `json:"gap,omitempty"` // WAL before Gap may be missing, so only later backups are usable.
}

// Has reports whether the WAL file that ends at endLSN on timeline tl is archived. The caller must have checked that
// the file belongs to the group's timeline history.
func (a Archived) Has(tl Timeline, endLSN LSN) bool {
	return tl < a.Timeline || tl == a.Timeline && endLSN <= a.LSN
}

// updateArchived copies the archive position from a node's report into its group, if the node holds the lease. Other
// members are ignored, because they may report an abandoned timeline. An agent that has just restarted reports no
// position, and the group then keeps its previous position.
func updateArchived(e transition, n Node, r Report) {
	g := e.Groups[n.Group]
	if g.Lease.Holder != n.ID {
		return
	}
	next := r.Archived
	if next.Timeline < g.Archived.Timeline {
		next = g.Archived
	}
	next.Gap = max(r.Archived.Gap, g.Archived.Gap)
	next.To = advanceArchivedTime(e, g.Archived.To, next.To)
	if next == g.Archived {
		return
	}
	g.Archived = next
	e.Groups = cloneWith(e.Groups, g.ID, g)
}

// advanceArchivedTime chooses between the stored and a newly reported time of the last archived transaction. It keeps
// the stored time if the reported time is earlier, which can happen when the newest WAL segments contain no
// transaction. It also ignores a reported time in the future, which would offer restore targets that are not archived.
func advanceArchivedTime(e transition, current, reported time.Time) time.Time {
	if reported.Before(current) || reported.After(e.at.Add(e.Cluster.Settings.MaximumClockSkew)) {
		return current
	}
	return reported
}

// WALFile is a file that PostgreSQL archives.
type WALFile struct {
	Kind     WALFileKind
	Timeline Timeline
	Start    LSN // Start is the position of the first byte, or 0 for a timeline history file.
	End      LSN // End is the position after the last byte, or 0 for a timeline history file.
}

// WALFileKind says what a WALFile contains.
type WALFileKind string

// These are the kinds of archived files.
const (
	Segment WALFileKind = "segment"
	// Partial is the incomplete last segment of a timeline that a promotion has ended. The first segment of the next
	// timeline contains the same valid WAL.
	Partial         WALFileKind = "partial"
	TimelineHistory WALFileKind = "history"
	BackupHistory   WALFileKind = "label" // A backup history file says where a base backup began and ended.
)

// InHistory reports whether a WAL file belongs to the history of the group's newest timeline. The first result is true
// if the start of the file belongs to that history, and the second if the whole file does. They differ for the segment
// in which a timeline was forked. Both are false until the newest primary has recorded its timeline.
func (g Group) InHistory(f WALFile) (begins, all bool) {
	last, _ := g.LastGrant()
	if last.Timeline == 0 {
		return false, false
	}
	ancestry := g.ancestryAcrossRestores(last)
	for i, gr := range ancestry {
		if gr.Timeline != f.Timeline {
			continue
		}
		if i == 0 {
			return true, true
		}
		fork := ancestry[i-1].Fork
		return f.Start < fork, f.End <= fork
	}
	first := ancestry[len(ancestry)-1]
	if f.Timeline == first.Parent {
		return f.Start < first.Fork, f.End <= first.Fork
	}
	older := f.Timeline < first.Timeline // The file predates the oldest recorded timeline.
	return older, older
}

// WALGap is a run of WAL segments that were archived, but are now missing or damaged in the repository.
type WALGap struct {
	First    string `json:"first"` // First and Last are names of WAL segments.
	Last     string `json:"last"`
	Segments int    `json:"segments"`
	End      LSN    `json:"end"`               // End is the position after the gap.
	Damaged  bool   `json:"damaged,omitempty"` // At least one segment is damaged rather than missing.

	Repo int `json:"repo,omitempty"` // Repo is the Repository.ID of the repository with the gap.
}

// ArchiveChecked is the command that records the result of the primary's check of the group's WAL archive. It replaces
// the result of the previous check.
type ArchiveChecked struct {
	Group GroupID  `json:"group"`
	Epoch Epoch    `json:"epoch"` // Epoch is the group's epoch when the check began.
	Gaps  []WALGap `json:"gaps,omitempty"`
	// Foreign lists the archived timelines that a server outside the group has created.
	Foreign []Timeline `json:"foreign,omitempty"`

	// Repositories is empty if the check only looked for foreign timelines. Gaps and Catalog are then ignored.
	Repositories []Repository `json:"repositories,omitempty"`
	Catalog      []Backup     `json:"catalog,omitempty"`
}

// Kind implements Command.
func (ArchiveChecked) Kind() string { return "archive_checked" }

func (c ArchiveChecked) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok || g.Epoch != c.Epoch { // A timeline that looked foreign may be the new primary's.
		return refuse("the primary%s changed during the check of the WAL archive:\nHINT: try again",
			e.Label(c.Group).Of())
	}
	g.Backups.Foreign = c.Foreign
	if len(c.Repositories) > 0 && g.Backups.HasInventory() {
		found := c.Catalog
		if g.Backups.Run != nil { // A new backup counts only once its run has ended.
			isNew := func(b Backup) bool { return !hasLabel(g.Backups.Catalog, b.Label) }
			found = slices.DeleteFunc(slices.Clone(found), isNew)
		}
		g = recordInventory(e, g, Inventory{Repositories: c.Repositories, Backups: found, Gaps: c.Gaps})
	}
	return e.store(g)
}

// IsDamaged reports whether the last verification found damage in a backup, or in a backup that it depends on.
func (g Group) IsDamaged(b Backup) bool {
	return dependsOnAny(g.Backups.Catalog, b, g.Backups.Repository(b.Repo).Damaged)
}

// TimelineOf returns the timeline from which PostgreSQL reads the WAL segment that ends at endLSN, when it recovers to
// the group's newest timeline. It returns 0 until the newest primary has recorded the timeline that its promotion
// created.
func (g Group) TimelineOf(endLSN LSN) (tl Timeline) {
	last, _ := g.LastGrant()
	if last.Timeline == 0 {
		return 0
	}
	for _, gr := range g.ancestryAcrossRestores(last) {
		if gr.Fork < endLSN {
			return gr.Timeline
		}
		tl = gr.Parent
	}
	return tl
}
