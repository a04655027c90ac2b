package decide

import "matriarch/fsm"

// Recruit is a node's answer to recruitment. The node follows no primary any more, and reports the end of its WAL,
// replayed or not.
type Recruit struct {
	Node     fsm.NodeID   `json:"node"`
	Instance string       `json:"instance"`
	Promise  fsm.Epoch    `json:"promise"`
	Timeline fsm.Timeline `json:"timeline"`
	Lineage  fsm.Epoch    `json:"lineage"` // Lineage is the epoch that made Timeline, by the node's own record.
	LSN      fsm.LSN      `json:"lsn"`
	// ReplayBlocked is set if something blocks the node's replay. The node streams only after the replay.
	ReplayBlocked bool `json:"waits,omitempty"`
	// Primary is set for an adopted server that is writable already.
	Primary bool `json:"primary,omitempty"`
	// PromotionObstacle says why the node must not become primary now. Its promise still counts.
	PromotionObstacle fsm.Condition     `json:"unfit,omitzero"`
	Fault             fsm.ConditionCode `json:"sick,omitempty"`  // Healthy members are preferred.
	IsOlderCopy       bool              `json:"older,omitempty"` // See Local.IsOlderCopy.
	Extent            fsm.WALExtent     `json:"extent,omitzero"`

	StoppedAsPrimary bool `json:"stopped_as_primary,omitempty"` // See Local.StoppedAsPrimary.
}

// hasGroupHistory reports whether a recruit's data is of the group's history.
func (r Recruit) hasGroupHistory(g fsm.Group) bool {
	return g.Sync.Unknown || isRecordedLineage(g, r.Timeline, r.Lineage)
}

// countsForQuorum reports whether the end of a recruit's WAL is evidence of acknowledged commits.
func (r Recruit) countsForQuorum(s *fsm.State, g fsm.Group) bool {
	return r.hasGroupHistory(g) && !r.HasLostWAL(s, g)
}

// isRecordedLineage reports whether the node's last timeline was made by the grant that is recorded for that number.
// Two promotions can both make timeline 2. A node on the unrecorded one may not be followed, rewound or elected, and
// may not follow.
func isRecordedLineage(g fsm.Group, tl fsm.Timeline, lineage fsm.Epoch) bool {
	gr, ok := g.GrantOf(tl)
	return ok && gr.Epoch == lineage
}

// isOnOldTimeline reports whether the setting check_timeline excludes a recruit, because it has not reached the newest
// recorded timeline.
func isOnOldTimeline(s *fsm.State, g fsm.Group, r Recruit) bool {
	return s.Cluster.Settings.CheckTimeline && !g.Sync.Unknown && r.Lineage.Less(g.LastPromotion().Epoch)
}

// followers are the recruits that can follow the winner at once and without a rewind, and may confirm commits.
func (f GroupFacts) followers(w Recruit) []fsm.NodeID {
	var out []fsm.NodeID
	for _, r := range f.Recruits {
		if r.Node != w.Node && r.Lineage == w.Lineage && r.Timeline == w.Timeline && r.LSN <= w.LSN &&
			!r.ReplayBlocked && !f.State.Nodes[r.Node].Tags.NoSync {
			out = append(out, r.Node)
		}
	}
	return out
}

// listRefusals returns a remark on the members that are not recruited or cannot be elected. It is zero without any.
func (f GroupFacts) listRefusals() fsm.Reason {
	var parts []any
	for _, n := range f.Members {
		why := fsm.Quote(f.Refusals[n.ID])
		if n.Report.Conditions.Has(fsm.StartFails) && !why.IsZero() {
			why = fsm.Quote(n.Report.Conditions.Find(fsm.ServerExited, fsm.ActionFailed).Args[0]).Or(why)
		}
		for _, r := range f.Recruits {
			switch {
			case r.Node != n.ID:
			case r.HasLostWAL(f.State, f.Group):
				why = r.describeLoss(f.State, f.Group)
			case r.PromotionObstacle.Code == "" && isOnOldTimeline(f.State, f.Group, r):
				why = fsm.ReasonOldTimeline.With(r.Timeline)
			default:
				why = r.PromotionObstacle.AsReason()
				if !f.Group.MayHoldLease(r.Node) {
					why = fsm.ReasonNotEligible.With()
				}
			}
		}
		if !why.IsZero() {
			parts = append(parts, fsm.ReasonAbout.With(n.Name, why))
		}
	}
	if len(parts) == 0 {
		return fsm.Reason{}
	}
	return fsm.ReasonRemark.With(fsm.ReasonList.With(parts...))
}
