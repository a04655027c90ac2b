package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Origin describes a cluster that began with existing data: adopted, or copied from backups.
type Origin struct {
	// Awaited are the worker groups that the coordinator's data names and whose own data has not joined yet. They must not begin empty.
	Awaited []GroupID `json:"awaited,omitempty"`
	Source  *Source   `json:"source,omitempty"` // nil: it is no copy
}

// Source names the backups of another cluster that this one is a copy of.
type Source struct {
	Tool  string                 `json:"tool"`
	Name  string                 `json:"name"`            // of a group in the repository, with %g for its number
	Point string                 `json:"point,omitempty"` // the restore point at which every group stops, as the WAL names it
	Parts map[GroupID]SourcePart `json:"parts,omitempty"`
}

// SourcePart is one group's way to that point.
type SourcePart struct {
	Backup   string   `json:"backup"`
	Size     int64    `json:"size,omitempty"` // in bytes
	Timeline Timeline `json:"timeline"`
}

// Of is the name of a group in the repository.
func (s Source) Of(g GroupID) string { return strings.ReplaceAll(s.Name, "%g", strconv.Itoa(int(g))) }

// Awaits reports whether the first node of a group has to bring its data.
func (o Origin) Awaits(g GroupID) bool { return slices.Contains(o.Awaited, g) }

// HowToJoin is the command that brings an awaited group.
func (o Origin) HowToJoin(g GroupID) string {
	if o.Source != nil {
		return fmt.Sprintf("'matriarch join --from-backup --group %d' on a new host", g)
	}
	return "'matriarch join --adopt' on the host of its primary"
}

// MayArchive refuses the original's name in the repository. A copy has the original's system identifiers, so the tool would take its WAL and expire the original's backups.
func (o Origin) MayArchive(b Backups) error {
	if o.Source != nil && b.Name == o.Source.Name {
		return fmt.Errorf("backup_name %s belongs to the cluster that this one was copied from: choose another, or leave it empty", b.Name)
	}
	return nil
}

// arrived ends the wait for a group.
func (e transition) arrived(g GroupID) {
	var left []GroupID
	for _, id := range e.Cluster.Origin.Awaited {
		if id != g {
			left = append(left, id)
		}
	}
	e.Cluster.Origin.Awaited = left
}

// mayEnter keeps an awaited group to one node until that node has announced its data: a second one could be chosen to run initdb.
func (e transition) mayEnter(n Node) Result {
	if !e.Cluster.Origin.Awaits(n.Group) {
		return done
	}
	for _, first := range e.Members(n.Group) {
		if first.ID != n.ID {
			return refuse("group %d waits for the data of %s: start matriarch there, then join this host with an empty data directory", n.Group, first.Name)
		}
	}
	return done
}
