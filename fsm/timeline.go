package fsm

import "slices"

func init() { register(sanitizeText, Promoted{}) }

// Grant records one lease, and the timeline that its holder's promotion created.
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
	// ContinuesTimeline is set if the holder was adopted while it ran on the timeline that it had as the last primary,
	// as after pg_ctl restart. The WAL of epoch From, up to ElectedLSN, is then also the WAL of this grant.
	ContinuesTimeline bool `json:"continues,omitempty"`
}

// LastGrant returns the newest grant.
func (g Group) LastGrant() (Grant, bool) {
	if len(g.Grants) == 0 {
		return Grant{}, false
	}
	return g.Grants[len(g.Grants)-1], true
}

// LastPromotion returns the newest grant that has a timeline, or the zero Grant.
func (g Group) LastPromotion() Grant {
	last, _ := g.UpToLastPromotion().LastGrant()
	return last
}

// IsPromotedIn reports whether the newest grant has the given epoch, and its promotion is recorded.
func (g Group) IsPromotedIn(epoch Epoch) bool {
	last, _ := g.LastGrant()
	return last.Epoch == epoch && last.Timeline != 0
}

// GrantOf returns the newest grant recorded for a timeline.
func (g Group) GrantOf(tl Timeline) (Grant, bool) {
	for _, gr := range slices.Backward(g.Grants) {
		if gr.Timeline == tl {
			return gr, true
		}
	}
	return Grant{}, false
}

// Ancestry returns a grant and the grants of its known ancestor timelines, newest first.
func (g Group) Ancestry(gr Grant) []Grant {
	way := []Grant{gr}
	i := len(g.Grants) - 1 // A parent precedes its child.
	for gr.Parent != 0 && gr.Parent != gr.Timeline {
		for i >= 0 && !g.Grants[i].isParentOf(gr) {
			i--
		}
		if i < 0 {
			break
		}
		gr = g.Grants[i]
		way = append(way, gr)
	}
	return way
}

// Lineage maps the newest timeline and its known ancestors to the epochs that created them.
func (g Group) Lineage() map[Timeline]Epoch {
	made := map[Timeline]Epoch{}
	if last, _ := g.LastGrant(); last.Timeline != 0 {
		for _, gr := range g.Ancestry(last) {
			made[gr.Timeline] = gr.Epoch
		}
	}
	return made
}

// isParentOf reports whether the child's timeline may have forked from the timeline of gr.
func (gr Grant) isParentOf(child Grant) bool {
	return gr.Timeline == child.Parent && gr.Epoch.Less(child.Epoch) && (child.From.IsZero() || child.From == gr.Epoch)
}

// makeRoomForGrant returns a copy of the grants with room for one more. It prefers to drop the oldest grant without a
// promotion, because the others record the timeline history.
func makeRoomForGrant(all []Grant) []Grant {
	all = slices.Clone(all)
	if len(all) < maxGrants {
		return all
	}
	i := max(slices.IndexFunc(all, func(gr Grant) bool { return gr.Timeline == 0 }), 0)
	return slices.Delete(all, i, i+1)
}

// Promoted records the timeline that a promotion has created. Standbys may follow the new primary only afterwards.
type Promoted struct {
	Group    GroupID  `json:"group"`
	Epoch    Epoch    `json:"epoch"`
	Timeline Timeline `json:"timeline"`
	Parent   Timeline `json:"parent"`
	Fork     LSN      `json:"fork"`
	// Armed means that every commit already waits for the new synchronous set.
	Armed bool `json:"armed,omitempty"`
}

// Kind implements Command.
func (Promoted) Kind() string { return "promoted" }

func (c Promoted) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, _ := g.LastGrant()
	switch {
	case last.Epoch != c.Epoch || c.Epoch.IsZero():
		return refuse("group %d: epoch %s is not the newest grant", c.Group, c.Epoch)
	case c.Timeline == 0:
		return refuse("group %d: no timeline given", c.Group)
	case last.Timeline == c.Timeline:
		return done
	case last.Timeline != 0:
		return refuse("group %d: epoch %s made timeline %d, not %d", c.Group, c.Epoch, last.Timeline, c.Timeline)
	}
	g.Grants = slices.Clone(g.Grants)
	last.Timeline, last.Parent, last.Fork = c.Timeline, c.Parent, c.Fork
	g.Grants[len(g.Grants)-1] = last
	e.record(g, Event{Kind: EventPromoted, Node: last.Holder, Timeline: c.Timeline, Parent: c.Parent, LSN: c.Fork})
	markUnsafeSlots(e, &g)
	if c.Armed && checkLeaseHolder(g, c.Epoch).OK && g.Shutdown.isContainedOnSameTimeline(c.Parent, last.From, last.ElectedLSN) {
		end := *g.Shutdown
		if !end.Epoch.Less(end.VisibleSince) {
			end.VisibleSince = c.Epoch
		}
		g.Shutdown = &end
		openToClients(e, &g, CauseHasAllWAL)
	}
	return e.store(g)
}

// openToClients lets clients connect to the primary of the newest epoch.
func openToClients(e transition, g *Group, cause Cause) {
	g.Sync.Confirmed = g.Epoch
	if !g.Failsafe { // Every pledge to a former primary has ended before the promotion.
		g.Eligible = nil
	}
	if g.Op.isPromoting(g.Lease.Holder) {
		op := *g.Op
		op.Phase, g.Op = Resume, &op
	}
	last, _ := g.LastGrant()
	e.record(*g, Event{Kind: EventOpened, Node: g.Lease.Holder, Timeline: last.Timeline, Cause: cause})
}

// IsCurrentTimeline reports whether a timeline belongs to the group's history since the last restore.
func (g Group) IsCurrentTimeline(tl Timeline) bool {
	if len(g.PastRestores) == 0 {
		return true
	}
	last := g.PastRestores[len(g.PastRestores)-1]
	return last.Fork == nil || tl >= last.Fork.Timeline
}

// ancestryAcrossRestores is like Ancestry, but continues through the timelines that restores have created.
func (g Group) ancestryAcrossRestores(last Grant) []Grant {
	way := g.Ancestry(last)
	for {
		first := way[len(way)-1]
		i := slices.IndexFunc(g.PastRestores, func(r PastRestore) bool {
			return r.Fork != nil && r.Fork.Timeline == first.Parent && r.Fork.Parent < r.Fork.Timeline
		})
		if i < 0 {
			return way
		}
		r := g.PastRestores[i]
		way = append(way, Grant{Timeline: r.Fork.Timeline, Parent: r.Fork.Parent, Fork: r.Fork.At})
		for _, gr := range slices.Backward(g.Grants) {
			if gr.Timeline == r.Fork.Parent && !r.Epoch.Less(gr.Epoch) {
				way = append(way, g.Ancestry(gr)...)
				break
			}
		}
	}
}

// UpToLastPromotion returns the group without its latest grants that created no timeline, whose holders may be lost. A
// restore follows the history of the result.
func (g Group) UpToLastPromotion() Group {
	for last, ok := g.LastGrant(); ok && last.Timeline == 0; last, ok = g.LastGrant() {
		g.Grants = g.Grants[:len(g.Grants)-1]
	}
	return g
}

// ForkPoint returns the position at which the group's history leaves a timeline, or 0 if it does not.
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
