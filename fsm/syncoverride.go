package fsm

import "slices"

func init() { register(sanitizeText, SyncOverridden{}) }

// SyncOverridden records that the primary's effective synchronous_standby_names matched no pair in force, so that
// commits may have been acknowledged without the recorded standbys. See decision 79.
type SyncOverridden struct {
	Group GroupID `json:"group"`
	Epoch Epoch   `json:"epoch"` // the epoch under which the primary ran
}

// Kind implements Command.
func (SyncOverridden) Kind() string { return "sync_overridden" }

// apply also accepts a lease that is revoked or has ended, because the command only makes elections stricter.
func (c SyncOverridden) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	if !ok || c.Epoch.IsZero() || g.Epoch != c.Epoch {
		return refuse("group %d: epoch %s is not the newest grant", c.Group, c.Epoch)
	}
	if g.Sync.Target().K == 0 {
		return done
	}
	if !g.Sync.Overridden {
		e.record(g, Event{Kind: EventSyncOverridden, Node: g.LastHolder})
	}
	e.distrustStandbys(&g)
	g.Sync.Overridden = true
	e.Groups[c.Group] = g
	return done
}

// distrustStandbys puts the empty pair in force, which only the primary satisfies. Until a barrier that begins after
// this entry has passed, no standby counts as having every commit.
func (e transition) distrustStandbys(g *Group) {
	if g.Sync.Target().Equal(Pair{}) {
		return
	}
	g.Sync.Pairs = slices.Insert(slices.DeleteFunc(slices.Clone(g.Sync.Pairs), Pair{}.Equal), 0, Pair{})
	g.Sync.Asked = e.index
}
