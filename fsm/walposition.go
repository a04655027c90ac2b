package fsm

// WALPosition is a position in the WAL of one timeline. Epoch is the epoch whose promotion created the timeline,
// because two promotions can choose the same timeline number.
type WALPosition struct {
	Timeline Timeline `json:"timeline"`
	Epoch    Epoch    `json:"epoch"`
	LSN      LSN      `json:"lsn"`
}

// Before reports whether p is earlier than o. Positions are ordered by epoch first, and then by LSN.
func (p WALPosition) Before(o WALPosition) bool {
	return p.Epoch.Less(o.Epoch) || p.Epoch == o.Epoch && p.LSN < o.LSN
}

// highestFlushed returns the flush position that the state keeps for a member after a new report. The position never
// moves back, so a member that has lost WAL cannot erase the evidence. Timelines that no Grant created are ignored.
func (g Group) highestFlushed(kept, reported WALPosition) WALPosition {
	grant, known := g.GrantOf(reported.Timeline)
	if reported.LSN != 0 && known && grant.Epoch == reported.Epoch && kept.Before(reported) {
		return reported
	}
	return kept
}

// WALExtent is a member's own evidence of whether it still has all WAL that it once had.
type WALExtent struct {
	// Partial is the end of the last complete page of a record that was received only in part. It is 0 if the WAL ends
	// with a complete record. PageSize is the size of a WAL page in bytes.
	Partial  LSN `json:"partial,omitempty"`
	PageSize LSN `json:"page_size,omitempty"`
	// Expected is the position that the WAL must reach: the highest flush position that the member has seen, or the end
	// of valid records behind a gap. It is 0 if the member has no such evidence.
	Expected LSN `json:"expected,omitempty"`
}

// Reaches reports whether WAL whose last complete record ends at end has everything up to a flush position.
// PostgreSQL flushes and sends WAL only up to the end of a record or of a page (XLogSendPhysical in walsender.c), so a
// flush position can lie within a record only at a page boundary.
func (e WALExtent) Reaches(end, flushed LSN) bool {
	return flushed <= end || flushed <= e.Partial && e.PageSize != 0 && flushed%e.PageSize == 0
}
