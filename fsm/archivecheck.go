package fsm

import (
	"fmt"
	"slices"
)

// Hole is a run of WAL segments that were archived and are not in the repository any more, or are damaged there.
type Hole struct {
	First    string `json:"first"` // file names
	Last     string `json:"last"`
	Segments int    `json:"segments"`
	End      LSN    `json:"end"`                         // the first byte after it
	Damaged  bool   `json:"damaged,omitempty" since:"2"` // at least one of them

	Repo int `json:"repo,omitempty" since:"2"` // Repo is the Repository.ID of the repository with the gap.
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
	Gone    []string   `json:"gone,omitempty"`              // labels of backups that only the state still lists
	Damaged []string   `json:"damaged,omitempty" since:"2"` // see GroupBackups
}

// Kind implements Command.
func (ArchiveChecked) Kind() string { return "archive_checked" }

func (ArchiveChecked) since() int { return 2 }

func (e entry) archiveChecked(c ArchiveChecked) Result {
	g, ok := e.Groups[c.Group]
	if !ok || g.Epoch != c.Epoch { // a timeline that looked foreign may be the new primary's
		return refuse("group %d: the primary changed while the archive was checked: try again", c.Group)
	}
	note := func(text string) {
		e.note(c.Group, History{Kind: "backup", Node: g.Lease.Holder, Epoch: g.Epoch, Text: text})
	}
	for _, h := range c.Holes {
		if !slices.Contains(g.Backups.Holes, h) {
			note(h.String())
		}
	}
	for _, label := range c.Gone {
		note("backup " + label + " is gone from the repository")
	}
	for _, b := range g.Backups.Kept {
		if slices.Contains(c.Damaged, b.Label) && !slices.Contains(g.Backups.Damaged, b.Label) {
			note("backup " + b.Label + " is damaged")
		}
	}
	g.Backups.Holes, g.Backups.Foreign, g.Backups.Damaged = c.Holes, c.Foreign, c.Damaged
	g.Backups.Kept = slices.DeleteFunc(slices.Clone(g.Backups.Kept), func(b Backup) bool { return slices.Contains(c.Gone, b.Label) })
	e.Groups[c.Group] = g
	return done
}

// Damaged reports whether the last verification found a backup damaged, or one that it builds on.
func (g Group) Damaged(b Backup) (damaged bool) {
	for _, k := range g.Backups.Kept {
		if damaged = damaged && !k.Full || slices.Contains(g.Backups.Damaged, k.Label); k.Label == b.Label {
			return damaged
		}
	}
	return false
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
