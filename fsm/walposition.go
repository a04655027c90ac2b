package fsm

// WALPosition is a position in the WAL of one timeline. Two promotions can choose the same timeline number, so the
// position also has the epoch in which the timeline was created.
type WALPosition struct {
	Timeline Timeline `json:"timeline"`
	Epoch    Epoch    `json:"epoch"`
	LSN      LSN      `json:"lsn"`
}

// Before reports whether p is earlier than o. Positions are ordered by epoch first, and then by LSN.
func (p WALPosition) Before(o WALPosition) bool {
	return p.Epoch.Less(o.Epoch) || p.Epoch == o.Epoch && p.LSN < o.LSN
}

// highestFlushed returns the later of a member's stored and newly reported WAL flush positions. The stored position
// never moves back, so that an election can detect a member that has lost WAL since. A reported position is ignored if
// no recorded promotion has created its timeline in its epoch.
func (g Group) highestFlushed(stored, reported WALPosition) WALPosition {
	grant, known := g.GrantOf(reported.Timeline)
	if reported.LSN != 0 && known && grant.Epoch == reported.Epoch && stored.Before(reported) {
		return reported
	}
	return stored
}

// WALExtent holds the WAL positions that a member reports so that an election can detect whether the member has lost
// WAL.
type WALExtent struct {
	// Partial is the end of the last complete page of a record that was received only in part. It is 0 if the WAL ends
	// with a complete record. PageSize is the size of a WAL page in bytes.
	Partial  LSN `json:"partial,omitempty"`
	PageSize LSN `json:"page_size,omitempty"`
	// Expected is the position that the member's WAL must reach: the highest flush position that the member has seen,
	// or the end of the valid records after a gap. It is 0 if the member knows no such position.
	Expected LSN `json:"expected,omitempty"`
	// Unreplayed is the end of the readable WAL, if the member's replay stands still before it. Otherwise it is 0.
	Unreplayed LSN `json:"unreplayed,omitempty"`
}

// Reaches reports whether a member still has all WAL up to flushLSN, a position that it once reported as flushed. The
// member's last complete WAL record ends at endLSN. A flushLSN inside the incomplete record after endLSN is accepted
// only if it is at a page boundary, because PostgreSQL flushes and sends WAL only up to the end of a record or a page
// (XLogSendPhysical in walsender.c).
func (e WALExtent) Reaches(endLSN, flushLSN LSN) bool {
	return flushLSN <= endLSN || flushLSN <= e.Partial && e.PageSize != 0 && flushLSN%e.PageSize == 0
}
