package decide

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

const (
	// backupAgain is how long after a failure the next backup begins by itself.
	backupAgain = 15 * time.Minute
	// backupResumed is the same after a change of primary: the standbys connect first.
	backupResumed = time.Minute
	// dayBetween is a little less than a day: backups of the same time of day are not always as far apart.
	dayBetween = 23 * time.Hour
)

// BackupsDue ends backups whose primary is none any more, and begins those that are due. A backup belongs to nobody but the node that makes it: the next one begins anew.
func BackupsDue(s *fsm.State, now time.Time) (out []fsm.Command) {
	b := s.Cluster.Settings.Backups
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		switch run := g.Backups.Run; {
		case run != nil && (g.Lease.Holder != run.Node || g.Lease.Epoch != run.Epoch):
			out = append(out, fsm.BackupOver{Group: id, ID: run.ID, Failed: fsm.BackupInterrupted})
		case run != nil && b.Tool == "":
			out = append(out, fsm.BackupOver{Group: id, ID: run.ID, Failed: "the setting backup is off"})
		case run != nil || b.Tool == "" || !g.Opened() || g.Op != nil || g.Maintenance != nil || g.Restore != nil:
		case due(b, g, now):
			full := NeedsFull(b, g, now) || g.Backups.Last.Interrupted() && g.Backups.Last.Full
			out = append(out, fsm.BackupBegin{Group: id, ID: fmt.Sprintf("%d-%d", id, s.Index), Full: full, By: "matriarch"})
		}
	}
	return out
}

// RestoreTestsDue ends restore tests whose node cannot go on, and begins those that are due. A failed one is repeated after a day.
func RestoreTestsDue(s *fsm.State, now time.Time, silent func(fsm.NodeID) bool) (out []fsm.Command) {
	every := s.Cluster.Settings.Backups.Test
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		switch run, last := g.Backups.Testing, g.Backups.Tested; {
		case run != nil && (s.Nodes[run.Node].ID == "" || silent(run.Node)):
			out = append(out, fsm.RestoreTestOver{Group: id, ID: run.ID, Failed: s.Name(run.Node) + ", which was running it, does not answer"})
		case run != nil || every == 0 || !g.Opened() || g.Maintenance != nil || g.Restore != nil || g.Backups.Run != nil || len(g.Usable()) == 0:
		case last == nil || now.Sub(last.At) >= every || last.Failed != "" && now.Sub(last.Ended) >= dayBetween:
			out = append(out, fsm.RestoreTestBegin{Group: id, ID: fmt.Sprintf("%d-%d", id, s.Index), By: "matriarch"})
		}
	}
	return out
}

// due: the first backup comes at once, as without one the log in the archive is worth nothing, and the others at their time of day.
func due(b fsm.Backups, g fsm.Group, now time.Time) bool {
	last := g.Backups.Last
	if last.Interrupted() {
		return now.Sub(last.Ended) >= backupResumed
	}
	if last != nil && last.Failed != "" && now.Sub(last.Ended) < backupAgain {
		return false
	}
	var began time.Time
	if newest, ok := newestBackup(g, false); ok {
		began = newest.Began
	}
	if last != nil && last.Failed == "" && last.At.After(began) { // the tool may not have told what there is
		began = last.At
	}
	if began.IsZero() {
		return true
	}
	at, err := time.Parse("15:04", b.Daily())
	if err != nil {
		return false
	}
	now = now.UTC()
	slot := time.Date(now.Year(), now.Month(), now.Day(), at.Hour(), at.Minute(), 0, 0, time.UTC)
	if slot.After(now) {
		slot = slot.AddDate(0, 0, -1)
	}
	return began.Before(slot)
}

// NeedsFull reports whether the next backup has to be a full one.
func NeedsFull(b fsm.Backups, g fsm.Group, now time.Time) bool {
	newest, ok := newestBackup(g, true)
	return !ok || g.Damaged(g.Backups.Kept[len(g.Backups.Kept)-1]) || now.Sub(newest.Began) >= b.FullEvery()-(24*time.Hour-dayBetween)
}

func newestBackup(g fsm.Group, full bool) (newest fsm.Backup, ok bool) {
	for _, k := range g.Usable() {
		if k.Full || !full {
			newest, ok = k, true
		}
	}
	return newest, ok
}
