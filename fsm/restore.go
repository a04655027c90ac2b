package fsm

import (
	"slices"
	"time"
)

func init() {
	register(refuseBadText, RestoreBegin{})
	register(sanitizeText, RestoreMove{})
}

// Restore is a running point-in-time restore of a group. One node builds a restored copy of the data in a separate
// directory. Clients are not affected until the field Final is set, which revokes the primary's lease.
type Restore struct {
	ID    string    `json:"id"`
	Node  NodeID    `json:"node"`  // Node builds the restored copy.
	Epoch Epoch     `json:"epoch"` // Epoch is the group's epoch when the restore began.
	To    time.Time `json:"to"`    // To is the target time. The restored copy has no later commit.
	By    Author    `json:"by"`
	At    time.Time `json:"at"`
	Fork  *Fork     `json:"fork,omitempty"` // Fork is where the finished copy's timeline begins.
	// Point is the common restore point of all groups. If it is empty, the group is restored alone, to the time To.
	Point string `json:"point,omitempty"`
	Ready bool   `json:"ready,omitempty"` // The copy is complete.
	Final bool   `json:"final,omitempty"` // The copy is about to replace the data directory.

	// Since is the time up to which the restored copy has every commit. The base backup must have ended by then.
	Since  time.Time `json:"since,omitzero"`
	Latest bool      `json:"latest,omitempty"` // The copy replays the whole archive.
	// GroupIsDown means that the group has no open primary, so no more WAL is archived.
	GroupIsDown bool `json:"down,omitempty"`
}

// OperationID returns the id of the failover that promotes the restored copy.
func (r Restore) OperationID() string { return "restore-" + r.ID }

// RestoreResult is how a restore ended.
type RestoreResult struct {
	Restore

	Ended time.Time `json:"ended"`
	Ending
}

// RestoreBegin is the command that starts a point-in-time restore of one group, or of all groups.
type RestoreBegin struct {
	Group GroupID   `json:"group"`
	All   bool      `json:"all,omitempty"`
	ID    string    `json:"id"`
	To    time.Time `json:"to"`
	By    Author    `json:"by"`

	Name string `json:"name,omitempty"` // Name is a restore point or Latest. It replaces To.
	// Silent lists the unreachable nodes, which cannot build the restored copy.
	Silent []NodeID `json:"silent,omitempty"`
}

// Kind implements Command.
func (RestoreBegin) Kind() string { return "restore_begin" }

func (c RestoreBegin) apply(e transition) Result {
	plan, res := e.PlanRestore(c, e.at)
	if !res.OK {
		return res
	}
	for _, part := range plan {
		g := e.Groups[part.Group]
		g.Restore, g.Backups.RunningTest = &part.Restore, nil // The restore needs the test's disk space.
		e.store(g, Event{Kind: EventRestoreBegun, Node: part.Node, Time: part.To, By: c.By})
	}
	return done
}

// RestoreMove is the command that advances a point-in-time restore. If Failed is set, it aborts the restore. If Done is
// set, it records that the restored copy has replaced the data directory. If neither is set, it records that the
// restored copy is ready to be installed.
type RestoreMove struct {
	Group  GroupID `json:"group"`
	ID     string  `json:"id"`
	Done   bool    `json:"done,omitempty"` // The copy has replaced the data directory.
	Failed Reason  `json:"failed,omitzero"`
	Fork   *Fork   `json:"fork,omitempty"` // Fork is where the restored copy's timeline begins.

	// ArchivedTo is the latest time that can be restored, if the restore failed at a gap or an invalid WAL record.
	ArchivedTo time.Time `json:"archived_to,omitzero"`
}

// Kind implements Command.
func (RestoreMove) Kind() string { return "restore_move" }

func (c RestoreMove) apply(e transition) Result {
	g := e.Groups[c.Group]
	if g.Restore == nil || g.Restore.ID != c.ID {
		return refuse("%srestore %s is not in progress", e.Label(c.Group).Prefix(), c.ID)
	}
	switch r := g.Restore; {
	case !c.Failed.IsZero():
		if r.GroupIsDown { // No primary reports this time, and the operator needs it as the next target.
			g.Archived.To = advanceArchivedTime(e, g.Archived.To, c.ArchivedTo)
			e.Groups[c.Group] = g
		}
		left := e.EffectOfAbort(c.ID)
		for _, id := range e.groupsInRestore(c.ID) {
			endRestore(e, id, EndingOf(c.Failed), left)
		}
		return done
	case c.Done && !e.MayInstallCopy(c.Group):
		return refuse("cannot replace the data directory%s: a primary is still running", e.Label(c.Group).Of())
	case c.Done:
		endRestore(e, c.Group, Ending{Outcome: Succeeded}, "")
		// No other member has the restored history, so the synchronous set proves nothing.
		g = e.Groups[c.Group]
		g.Sync.Unknown = true
		g.Shutdown = nil
		g.Eligible = nil
		if r.Fork != nil { // Archived WAL beyond the fork belongs to the abandoned history.
			g.Archived = Archived{Timeline: r.Fork.Timeline, LSN: r.Fork.At, To: r.To, Gap: g.Archived.Gap}
			// bootstrap --from-backup reads only the archive, so the range ends at the last replayed transaction.
			if r.Fork.LastTime.Before(r.To) {
				g.Archived.To = r.Fork.LastTime
			}
		}
		if e.NeedsCommonRestorePoint() || len(e.ActiveGroups()) == 1 { // Otherwise other groups keep these points.
			dropAbandonedPoints(e, *r)
		}
		return beginOperation(e, g, Operation{
			ID: r.OperationID(), Kind: Failover, To: r.Node, Trust: true, By: r.By, At: e.at,
		})
	}
	return markRestoreReady(e, g, c.Fork)
}

const timeLayout = "2006-01-02 15:04:05 MST"

// groupsInRestore lists the groups that take part in a restore.
func (s *State) groupsInRestore(restoreID string) (out []GroupID) {
	for _, g := range s.GroupIDs() {
		if r := s.Groups[g].Restore; r != nil && r.ID == restoreID {
			out = append(out, g)
		}
	}
	return out
}

// MayInstallCopy reports whether the restored copy of a point-in-time restore may now replace a group's data directory.
// That is so once the copies of all groups in the restore are complete, and the leases of all these groups have ended.
// No client can then still write to the old data.
func (s *State) MayInstallCopy(g GroupID) bool {
	r := s.Groups[g].Restore
	isHeld := func(id GroupID) bool { return s.Groups[id].HasHolder() }
	return r != nil && r.Final && !slices.ContainsFunc(s.groupsInRestore(r.ID), isHeld)
}

// EffectOfAbort says what happens to the data if the restore is aborted now: it is unchanged, possibly replaced, or
// restored in only some groups. An abort is allowed in every phase, because the node with the restored copy may be lost
// permanently.
func (s *State) EffectOfAbort(restoreID string) Cause {
	for _, g := range s.Groups {
		if g.LastRestore != nil && g.LastRestore.ID == restoreID && g.LastRestore.Succeeded() {
			return CausePartlyRestored
		}
	}
	if slices.ContainsFunc(s.groupsInRestore(restoreID), s.MayInstallCopy) {
		return CauseMaybeSwapped
	}
	return CauseDataUnchanged
}

// endRestore records the end of a group's restore. The argument abortEffect is empty unless the restore was aborted.
func endRestore(e transition, id GroupID, end Ending, abortEffect Cause) {
	g := e.Groups[id]
	r := *g.Restore
	g.Restore, g.LastRestore = nil, &RestoreResult{Restore: r, Ended: e.at, Ending: end}
	if end.Succeeded() {
		g.PastRestores = appendBounded(g.PastRestores, maxPastRestores,
			PastRestore{From: e.at, To: r.To, Epoch: r.Epoch, Fork: r.Fork})
	}
	e.store(g, Event{Kind: EventRestoreEnded, Node: r.Node, By: r.By, Time: r.To, Ending: end, Cause: abortEffect})
}

// markRestoreReady records that a group's restored copy is complete. When the last group of the restore reaches this
// point, it revokes the leases of all these groups in one Raft log entry, so that their data directories can be
// replaced.
func markRestoreReady(e transition, g Group, f *Fork) Result {
	if g.Restore.Final {
		return done
	}
	r := *g.Restore
	r.Ready = true
	r.Fork = f
	g.Restore = &r
	e.Groups[g.ID] = g
	all := e.groupsInRestore(r.ID)
	for _, id := range all {
		switch x := e.Groups[id]; {
		case !x.Restore.Ready:
			return done
		case x.Epoch != x.Restore.Epoch:
			return refuse("%s switched to a new timeline during the restore:\nHINT: run the restore again", e.Label(id))
		case x.Op != nil && x.HasHolder(): // Only a failover can start during a restore.
			return e.checkNotRunning(Activity(x.Op.Kind), x)
		}
	}
	for _, id := range all {
		x := e.Groups[id]
		final := *x.Restore
		final.Final, x.Restore = true, &final
		x.Lease.Revoked = x.HasHolder() // The holder then stops and releases the lease.
		e.store(x, Event{Kind: EventRestoreFinal, Node: final.Node, By: final.By})
	}
	return done
}

// Fork is the position at which the timeline of a point-in-time restore branches off its parent timeline.
type Fork struct {
	Timeline Timeline `json:"timeline"`
	Parent   Timeline `json:"parent"`
	At       LSN      `json:"at"`

	// Prepared is the number of prepared transactions that the restored data contains.
	Prepared int `json:"prepared,omitempty"`
	// LastTime is the time of the last transaction that the restore replayed. It is zero if there was none.
	LastTime time.Time `json:"last_time,omitzero"`
}

// PastRestore records a completed point-in-time restore, which took the data from the time From back to the earlier
// time To. All commits between these two times were discarded.
type PastRestore struct {
	From  time.Time `json:"from"` // From is when the restore ended.
	To    time.Time `json:"to"`
	Epoch Epoch     `json:"epoch"`          // Epoch is the last epoch before the restore.
	Fork  *Fork     `json:"fork,omitempty"` // Fork begins the restored timeline, which is not in Group.Grants.
}

// maxPastRestores is the number of completed restores that a group remembers.
const maxPastRestores = 100
