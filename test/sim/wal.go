package sim

import (
	"maps"
	"slices"

	"matriarch/fsm"
)

// record is one WAL record. Different ids at the same position indicate different histories.
type record struct {
	id    uint64
	tl    fsm.Timeline
	value uint64 // 0 if the record is not a client's commit
}

// fork is the end of a timeline, as a number of records.
type fork struct {
	tl  fsm.Timeline
	end int
}

// dataDir is a data directory. All its contents are flushed.
type dataDir struct {
	systemID    string
	wal         []record
	tl          fsm.Timeline // of the last record
	history     []fork       // of tl, oldest first
	maxTimeline fsm.Timeline // highest number of a timeline whose history file is here
	slots       map[fsm.NodeID]bool
	relays      map[fsm.NodeID]fsm.Epoch // slots of cascading standbys
	// the number of records after a primary's clean shutdown, until the next start; otherwise 0
	cleanShutdownAt int
}

func (d *dataDir) clone() *dataDir {
	c := *d
	c.wal, c.history, c.slots = slices.Clone(d.wal), slices.Clone(d.history), maps.Clone(d.slots)
	c.relays = maps.Clone(d.relays)
	return &c
}

const (
	lsnBase = 1000
	lsnStep = 10
)

func lsn(n int) fsm.LSN { return fsm.LSN(lsnBase + lsnStep*n) }

// append adds records, and adopts their history if they are on a newer timeline.
func (d *dataDir) append(recs []record, history []fork) {
	for _, r := range recs {
		if r.tl != d.tl {
			d.tl, d.maxTimeline = r.tl, max(d.maxTimeline, r.tl)
			d.history = nil
			for _, f := range history {
				if f.tl == r.tl {
					break
				}
				d.history = append(d.history, f)
			}
		}
		d.wal = append(d.wal, r)
	}
}

// contains reports whether this directory has all WAL of another.
func (d *dataDir) contains(o *dataDir) bool {
	last := len(o.wal) - 1
	return last < len(d.wal) && d.wal[last].id == o.wal[last].id
}

// serves reports whether a standby with n records, the last on timeline tl, can stream from this directory. Like
// PostgreSQL, it compares only timeline numbers, regardless of which server created a timeline.
func (d *dataDir) serves(tl fsm.Timeline, n int) bool {
	if tl == d.tl {
		return n <= len(d.wal)
	}
	for _, f := range d.history {
		if f.tl == tl {
			return n <= f.end
		}
	}
	return false
}

// sameByNumbers reports whether pg_rewind would consider the two histories equal. It compares only timeline numbers and
// positions.
func (d *dataDir) sameByNumbers(o *dataDir) bool {
	return d.tl == o.tl && slices.Equal(d.history, o.history)
}
