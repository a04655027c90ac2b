package fsm

import "slices"

func init() { register(sanitizeText, Promoted{}) }

// Grant records one lease and the timeline its promotion made.
type Grant struct {
	Epoch    Epoch    `json:"epoch"`
	Holder   NodeID   `json:"holder"`
	Timeline Timeline `json:"timeline"`        // 0 until the promotion is recorded
	Parent   Timeline `json:"parent"`          // the timeline it left
	Fork     LSN      `json:"fork"`            // where it left it
	From     Epoch    `json:"from,omitzero"`   // the epoch that made the timeline it stood on when it was elected; zero: the newest of that number
	Stood    LSN      `json:"stood,omitempty"` // where its log ended when it was elected; 0: not known

	// AcceptedLoss is set if an operator has used --accept-data-loss since the previous promotion.
	AcceptedLoss bool `json:"accepted_loss,omitempty"`
	// ContinuesTimeline is set if the holder was adopted while it ran on the timeline that it had as the last primary,
	// as after pg_ctl restart. The WAL of epoch From, up to Stood, is then also the WAL of this grant.
	ContinuesTimeline bool `json:"continues,omitempty"`
}

// LastGrant returns the newest grant.
func (g Group) LastGrant() (Grant, bool) {
	if len(g.Grants) == 0 {
		return Grant{}, false
	}
	return g.Grants[len(g.Grants)-1], true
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

// Descent is a grant's timeline and those before it, newest first, as far back as they are known.
func (g Group) Descent(gr Grant) []Grant {
	way := []Grant{gr}
	i := len(g.Grants) - 1 // parents are older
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

// Lineage tells which epoch made each timeline on the way to the newest one, as far back as it is known.
func (g Group) Lineage() map[Timeline]Epoch {
	made := map[Timeline]Epoch{}
	if last, ok := g.LastGrant(); ok && last.Timeline != 0 {
		for _, gr := range g.Descent(last) {
			made[gr.Timeline] = gr.Epoch
		}
	}
	return made
}

// isParentOf reports whether gr's timeline left this one, where gr's record does not say otherwise the last of its number.
func (gr Grant) isParentOf(child Grant) bool {
	return gr.Timeline == child.Parent && gr.Epoch.Less(child.Epoch) && (child.From.IsZero() || child.From == gr.Epoch)
}

// makeRoomForGrant drops the oldest grant of too many; first those without a promotion, since the others tell whose data is true.
func makeRoomForGrant(all []Grant) []Grant {
	all = slices.Clone(all)
	if len(all) < maxGrants {
		return all
	}
	i := max(slices.IndexFunc(all, func(gr Grant) bool { return gr.Timeline == 0 }), 0)
	return slices.Delete(all, i, i+1)
}

// Promoted records the timeline a promotion made, before a standby may follow it.
type Promoted struct {
	Group    GroupID  `json:"group"`
	Epoch    Epoch    `json:"epoch"`
	Timeline Timeline `json:"timeline"`
	Parent   Timeline `json:"parent"`
	Fork     LSN      `json:"fork"`
	// Armed: every commit waits for the new synchronous set already.
	Armed bool `json:"armed,omitempty"`
}

// Kind implements Command.
func (Promoted) Kind() string { return "promoted" }

func (c Promoted) apply(e transition) Result {
	g := e.Groups[c.Group]
	last, ok := g.LastGrant()
	switch {
	case !ok || last.Epoch != c.Epoch || c.Epoch.IsZero():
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
	if c.Armed && checkLeaseHolder(g, c.Epoch).OK && g.Ended.endsExactlyAt(c.Parent, last.From, last.Stood) {
		end := *g.Ended
		if !end.Epoch.Less(end.Seen) {
			end.Seen = c.Epoch
		}
		g.Ended = &end
		openToClients(e, &g, CauseHasAllWAL)
	}
	e.Groups[c.Group] = g
	return done
}

// openToClients lets clients in under the newest epoch.
func openToClients(e transition, g *Group, cause Cause) {
	g.Sync.Confirmed = g.Epoch
	if !g.Failsafe { // it was promoted, so that every pledge to a former primary is over
		g.Eligible = nil
	}
	if g.Op.promotes(g.Lease.Holder) {
		op := *g.Op
		op.Phase, g.Op = Resume, &op
	}
	last, _ := g.LastGrant()
	e.record(*g, Event{Kind: EventOpened, Node: g.Lease.Holder, Timeline: last.Timeline, Cause: cause})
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
