package fsm

import (
	"fmt"
	"slices"
	"time"
)

// Fork is where a timeline began.
type Fork struct {
	Timeline Timeline `json:"timeline"`
	Parent   Timeline `json:"parent"`
	At       LSN      `json:"at"`

	// LastTime is the time of the last transaction that the restore replayed. It is zero if there was none.
	LastTime time.Time `json:"last_time,omitzero"`
}

// Return is what a restore did to a group's history: it has nothing of the time between.
type Return struct {
	From  time.Time `json:"from"` // when the restore ended
	To    time.Time `json:"to"`
	Epoch Epoch     `json:"epoch"`          // the last one before
	Fork  *Fork     `json:"fork,omitempty"` // of the copy, whose timeline no grant made
}

// maxReturns are remembered.
const maxReturns = 100

// TakenBack says, where a restore has taken a time back, why the group's history does not lead there any more.
func (g Group) TakenBack(to time.Time) string {
	for _, r := range slices.Backward(g.Returns) {
		if to.After(r.To) && to.Before(r.From) {
			return fmt.Sprintf("the restore to %s, done at %s, has taken %s back: what was written then is in the data directories set aside on the hosts of group %d",
				r.To.UTC().Format(toSecond), r.From.UTC().Format(toSecond), to.UTC().Format(toSecond), g.ID)
		}
	}
	return ""
}

// Current reports whether data on a timeline is of the history since the last restore.
func (g Group) Current(tl Timeline) bool {
	if len(g.Returns) == 0 {
		return true
	}
	last := g.Returns[len(g.Returns)-1]
	return last.Fork == nil || tl >= last.Fork.Timeline
}

// ancestry is Descent, and on through the copies of restores.
func (g Group) ancestry(last Grant) []Grant {
	way := g.Descent(last)
	for {
		first := way[len(way)-1]
		i := slices.IndexFunc(g.Returns, func(r Return) bool {
			return r.Fork != nil && r.Fork.Timeline == first.Parent && r.Fork.Parent < r.Fork.Timeline
		})
		if i < 0 {
			return way
		}
		r := g.Returns[i]
		way = append(way, Grant{Timeline: r.Fork.Timeline, Parent: r.Fork.Parent, Fork: r.Fork.At})
		for _, gr := range slices.Backward(g.Grants) {
			if gr.Timeline == r.Fork.Parent && !r.Epoch.Less(gr.Epoch) {
				way = append(way, g.Descent(gr)...)
				break
			}
		}
	}
}

// Recorded is the group without its newest grants that made no timeline: their holders may be lost. Its history is the one that a restore follows.
func (g Group) Recorded() Group {
	for last, ok := g.LastGrant(); ok && last.Timeline == 0; last, ok = g.LastGrant() {
		g.Grants = g.Grants[:len(g.Grants)-1]
	}
	return g
}

// LeftAt is where the group's history leaves a timeline; 0: nowhere.
func (g Group) LeftAt(tl Timeline) LSN {
	last, _ := g.LastGrant()
	for _, gr := range g.ancestry(last) {
		if gr.Parent == tl {
			return gr.Fork
		}
	}
	return 0
}

// leadsThrough reports whether a backup is of the group's history.
func (g Group) leadsThrough(b Backup) bool {
	_, all := g.Recorded().OnWay(LogFile{Kind: Segment, Timeline: b.Timeline, Start: b.Start, End: b.Stop})
	return all
}
