package view

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

// Archive is the state of a group's WAL archive.
type Archive struct {
	Behind  *int64    `json:"behind,omitempty"` // bytes of the primary's WAL that it lacks; nil: unknown
	Until   time.Time `json:"until,omitzero"`   // when its newest WAL was written
	Backups bool      `json:"backups"`          // Matriarch makes them, and so knows what is recoverable
	From    time.Time `json:"recoverable_from,omitzero"`
	To      time.Time `json:"recoverable_to,omitzero"`
}

// newArchive is nil for a group whose WAL is not archived.
func newArchive(s *fsm.State, g fsm.Group) *Archive {
	a := Archive{Until: g.Archived.To, Backups: s.Cluster.Settings.Backups.Tool != ""}
	primary := s.Nodes[g.Lease.Holder].Report
	if !a.Backups && primary.Archived.Timeline == 0 && primary.Archiving == "" {
		return nil
	}
	if primary.Replay != 0 {
		a.Behind = lag(primary.Replay, g.Archived.LSN)
	}
	if a.From, a.To = g.Recoverable(); a.To.Before(a.From) {
		a.To = a.From
	}
	return &a
}

// archiveNotes tells what the primaries have found in their archives.
func archiveNotes(s *fsm.State) (out []string) {
	for _, id := range s.GroupIDs() {
		b := s.Groups[id].Backups
		for _, h := range b.Holes {
			out = append(out, fmt.Sprintf("group %d: %s: no restore gets past that; see \"When a segment is missing\" in docs/backup.md", id, h))
		}
		for _, tl := range b.Foreign {
			out = append(out, fmt.Sprintf("group %d: another server has begun timeline %d in the archive: no member follows it, and promotions skip its number; stop that server's archiving", id, tl))
		}
	}
	return out
}
