package fsm

import "slices"

func init() { register(sanitizeText, Promoted{}) }

// Grant records that a member was granted the group's lease in one epoch, and which timeline the member's promotion
// created. A group's grants thus form its timeline history.
type Grant struct {
	Epoch    Epoch    `json:"epoch"`
	Holder   NodeID   `json:"holder"`
	Timeline Timeline `json:"timeline"` // Timeline is 0 until the promotion is recorded.
	Parent   Timeline `json:"parent"`   // Parent is the timeline before the promotion.
	Fork     LSN      `json:"fork"`     // Fork is the position at which Timeline leaves Parent.
	// From is the epoch that created the holder's timeline at its election. Zero means the newest epoch that created a
	// timeline with that number.
	From       Epoch `json:"from,omitzero"`
	ElectedLSN LSN   `json:"elected_lsn,omitempty"` // ElectedLSN is the end of the holder's WAL at its election, or 0.

	// AcceptedLoss is set if an operator has used --accept-data-loss since the previous promotion.
	AcceptedLoss bool `json:"accepted_loss,omitempty"`
	// ContinuesTimeline is set if the holder was the last primary, and was adopted while it was still running on the
	// same timeline, as after pg_ctl restart. The WAL of epoch From, up to ElectedLSN, then also belongs to this grant.
	ContinuesTimeline bool `json:"continues,omitempty"`
}

// LastGrant returns the record of the newest lease grant, and reports whether there is one.
func (g Group) LastGrant() (Grant, bool) {
	if len(g.Grants) == 0 {
		return Grant{}, false
	}
	return g.Grants[len(g.Grants)-1], true
}

// LastPromotion returns the newest lease grant whose holder has recorded a promotion, or the zero Grant.
func (g Group) LastPromotion() Grant {
	last, _ := g.UpToLastPromotion().LastGrant()
	return last
}

// IsPromotedIn reports whether the newest lease was granted in the given epoch, and its holder has recorded its
// promotion.
func (g Group) IsPromotedIn(epoch Epoch) bool {
	last, _ := g.LastGrant()
	return last.Epoch == epoch && last.Timeline != 0
}

// GrantOf returns the newest lease grant that recorded the given timeline, and reports whether there is one.
func (g Group) GrantOf(tl Timeline) (Grant, bool) {
	for _, gr := range slices.Backward(g.Grants) {
		if gr.Timeline == tl {
			return gr, true
		}
	}
	return Grant{}, false
}

// Ancestry traces a timeline back through its ancestors. It returns the record gr of the promotion that created the
// timeline, followed by the records for its parent timeline, its grandparent and so on. It stops at the first ancestor
// that is not recorded.
func (g Group) Ancestry(gr Grant) []Grant {
	ancestry := []Grant{gr}
	i := len(g.Grants) - 1 // A parent precedes its child.
	for gr.Parent != 0 && gr.Parent != gr.Timeline {
		for i >= 0 && !g.Grants[i].isParentOf(gr) {
			i--
		}
		if i < 0 {
			break
		}
		gr = g.Grants[i]
		ancestry = append(ancestry, gr)
	}
	return ancestry
}

// TimelineEpochs maps the newest timeline and its known ancestors to the epochs that created them.
func (g Group) TimelineEpochs() map[Timeline]Epoch {
	epochs := map[Timeline]Epoch{}
	if last, _ := g.LastGrant(); last.Timeline != 0 {
		for _, gr := range g.Ancestry(last) {
			epochs[gr.Timeline] = gr.Epoch
		}
	}
	return epochs
}

// isParentOf reports whether the timeline recorded in child may have forked directly from the timeline recorded in gr.
// Each of the two records describes one primary's lease and the timeline that its promotion created.
func (gr Grant) isParentOf(child Grant) bool {
	return gr.Timeline == child.Parent && gr.Epoch.Less(child.Epoch) && (child.From.IsZero() || child.From == gr.Epoch)
}

// makeRoomForGrant returns a copy of a group's list of past leases, with room for one more entry. If the list is full,
// it prefers to drop the oldest lease whose holder was never promoted, because the other entries record the timeline
// history.
func makeRoomForGrant(all []Grant) []Grant {
	all = slices.Clone(all)
	if len(all) < maxGrants {
		return all
	}
	i := max(slices.IndexFunc(all, func(gr Grant) bool { return gr.Timeline == 0 }), 0)
	return slices.Delete(all, i, i+1)
}

// Promoted is the command that records the timeline which a promotion has created. Standbys may follow the new primary
// only after this command.
type Promoted struct {
	Group    GroupID  `json:"group"`
	Epoch    Epoch    `json:"epoch"`
	Timeline Timeline `json:"timeline"`
	Parent   Timeline `json:"parent"`
	Fork     LSN      `json:"fork"`
	// Armed means that every commit on the new primary already waits for the new synchronous standby set.
	Armed bool `json:"armed,omitempty"`
	// MissingSlots names the group's logical slots that the new primary does not have.
	MissingSlots []string `json:"missing_slots,omitempty"`
}

// Kind implements Command.
func (Promoted) Kind() string { return "promoted" }

func (c Promoted) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, _ := g.LastGrant()
	switch {
	case last.Epoch != c.Epoch || c.Epoch.IsZero():
		return refuse("the current epoch%s is not %s", e.Label(c.Group).Of(), c.Epoch)
	case c.Timeline == 0:
		return refuse("the promotion record%s has no timeline", e.Label(c.Group).Of())
	case last.Timeline == c.Timeline:
		return done
	case last.Timeline != 0:
		return refuse("the promotion%s (epoch %s) created timeline %d, not %d", e.Label(c.Group).In(), c.Epoch,
			last.Timeline, c.Timeline)
	}
	g.Grants = slices.Clone(g.Grants)
	last.Timeline = c.Timeline
	last.Parent = c.Parent
	last.Fork = c.Fork
	g.Grants[len(g.Grants)-1] = last
	e.record(g, Event{Kind: EventPromoted, Node: last.Holder, Timeline: c.Timeline, Parent: c.Parent, LSN: c.Fork})
	markUnsafeSlots(e, &g, c.MissingSlots)
	if c.Armed && checkLeaseHolder(e, g, c.Epoch).OK &&
		g.Shutdown.isContainedOnSameTimeline(c.Parent, last.From, last.ElectedLSN) {
		end := *g.Shutdown
		if !end.Epoch.Less(end.VisibleSince) {
			end.VisibleSince = c.Epoch
		}
		g.Shutdown = &end
		openToClients(e, &g, CauseHasAllWAL)
	}
	return e.store(g)
}

// openToClients marks the current epoch's primary as open to clients, and advances a running switchover or restart to
// its Resume phase.
func openToClients(e transition, g *Group, cause Cause) {
	g.Sync.Confirmed = g.Epoch
	if !g.Failsafe { // Every failsafe pledge to a former primary has expired before the promotion.
		g.Eligible = nil
	}
	if g.Op.isPromoting(g.Lease.Holder) {
		op := *g.Op
		op.Phase, g.Op = Resume, &op
	}
	last, _ := g.LastGrant()
	e.record(*g, Event{Kind: EventOpened, Node: g.Lease.Holder, Timeline: last.Timeline, Cause: cause})
}

// IsCurrentTimeline reports whether a timeline is at least as new as the timeline that the group's last point-in-time
// restore created. It returns true if no such restore is recorded.
func (g Group) IsCurrentTimeline(tl Timeline) bool {
	if len(g.PastRestores) == 0 {
		return true
	}
	last := g.PastRestores[len(g.PastRestores)-1]
	return last.Fork == nil || tl >= last.Fork.Timeline
}

// ancestryAcrossRestores returns the record of the given timeline, followed by the records of its ancestor timelines,
// newest first. It includes timelines that were created by a point-in-time restore instead of a promotion. Their
// records have no epoch.
func (g Group) ancestryAcrossRestores(last Grant) []Grant {
	ancestry := g.Ancestry(last)
	for {
		first := ancestry[len(ancestry)-1]
		i := slices.IndexFunc(g.PastRestores, func(r PastRestore) bool {
			return r.Fork != nil && r.Fork.Timeline == first.Parent && r.Fork.Parent < r.Fork.Timeline
		})
		if i < 0 {
			return ancestry
		}
		r := g.PastRestores[i]
		ancestry = append(ancestry, Grant{Timeline: r.Fork.Timeline, Parent: r.Fork.Parent, Fork: r.Fork.At})
		for _, gr := range slices.Backward(g.Grants) {
			if gr.Timeline == r.Fork.Parent && !r.Epoch.Less(gr.Epoch) {
				ancestry = append(ancestry, g.Ancestry(gr)...)
				break
			}
		}
	}
}

// UpToLastPromotion returns a copy of the group that omits the leases granted after the last recorded promotion. The
// holders of those leases never recorded a timeline, and may never return. A point-in-time restore therefore uses the
// copy, whose newest timeline is known.
func (g Group) UpToLastPromotion() Group {
	for last, ok := g.LastGrant(); ok && last.Timeline == 0; last, ok = g.LastGrant() {
		g.Grants = g.Grants[:len(g.Grants)-1]
	}
	return g
}

// ForkPoint returns the LSN at which the group's timeline history branches off the given timeline. It returns 0 if that
// timeline is not an ancestor of the newest timeline.
func (g Group) ForkPoint(tl Timeline) LSN {
	last, _ := g.LastGrant()
	for _, gr := range g.ancestryAcrossRestores(last) {
		if gr.Parent == tl {
			return gr.Fork
		}
	}
	return 0
}

// historyContains reports whether a backup belongs to the group's timeline history.
func (g Group) historyContains(b Backup) bool {
	_, all := g.UpToLastPromotion().InHistory(WALFile{Kind: Segment, Timeline: b.Timeline, Start: b.Start, End: b.Stop})
	return all
}
