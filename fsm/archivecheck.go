package fsm

import (
	"fmt"
	"slices"
)

func init() { register(sanitizeText, ArchiveChecked{}) }

// Hole is a run of WAL segments that were archived and are not in the repository any more, or are damaged there.
type Hole struct {
	First    string `json:"first"` // file names
	Last     string `json:"last"`
	Segments int    `json:"segments"`
	End      LSN    `json:"end"`               // the first byte after it
	Damaged  bool   `json:"damaged,omitempty"` // at least one of them

	Repo int `json:"repo,omitempty"` // Repo is the Repository.ID of the repository with the gap.
}

func (h Hole) String() string {
	switch {
	case h.Damaged && h.Segments == 1:
		return "WAL segment " + h.First + " is damaged in the archive"
	case h.Damaged:
		return fmt.Sprintf("%d WAL segments, %s to %s, are damaged or missing in the archive", h.Segments, h.First, h.Last)
	case h.Segments == 1:
		return "WAL segment " + h.First + " is missing from the archive"
	}
	return fmt.Sprintf("%d WAL segments, %s to %s, are missing from the archive", h.Segments, h.First, h.Last)
}

// ArchiveChecked records what the primary has found in its group's archive. It replaces the former findings.
type ArchiveChecked struct {
	Group   GroupID    `json:"group"`
	Epoch   Epoch      `json:"epoch"` // in which the check began
	Holes   []Hole     `json:"holes,omitempty"`
	Foreign []Timeline `json:"foreign,omitempty"`

	// Repositories is empty if the check only looked for foreign timelines. Holes and Kept are then ignored.
	Repositories []Repository `json:"repositories,omitempty"`
	Kept         []Backup     `json:"kept,omitempty"`
}

// Kind implements Command.
func (ArchiveChecked) Kind() string { return "archive_checked" }

func (c ArchiveChecked) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok || g.Epoch != c.Epoch { // a timeline that looked foreign may be the new primary's
		return refuse("group %d: the primary changed while the archive was checked: try again", c.Group)
	}
	g.Backups.Foreign = c.Foreign
	if len(c.Repositories) > 0 && g.Backups.HasInventory() {
		found := c.Kept
		if g.Backups.Run != nil { // A new backup counts only once its run has ended.
			isNew := func(b Backup) bool { return !hasLabel(g.Backups.Kept, b.Label) }
			found = slices.DeleteFunc(slices.Clone(found), isNew)
		}
		g = e.recordInventory(g, Inventory{Repositories: c.Repositories, Backups: found, Holes: c.Holes})
	}
	e.Groups[c.Group] = g
	return done
}

// Damaged reports whether the last verification found a backup damaged, or one that it builds on.
func (g Group) Damaged(b Backup) bool {
	return dependsOnAny(g.Backups.Kept, b, g.Backups.Repository(b.Repo).Damaged)
}

// TimelineOf is the timeline from which recovery along the group's history reads the segment that ends at end.
func (g Group) TimelineOf(end LSN) (tl Timeline) {
	last, ok := g.LastGrant()
	if !ok || last.Timeline == 0 {
		return 0
	}
	for _, gr := range g.ancestry(last) {
		if gr.Fork < end {
			return gr.Timeline
		}
		tl = gr.Parent
	}
	return tl
}
