package leader

import (
	"context"
	"slices"
	"time"

	"matriarch/citus/plan"
	"matriarch/fsm"
)

// aheadLimit is how long clients wait for the shards of a group whose new primary is about to open. Those of a switchover wait otherwise: see Pause.
const aheadLimit = 3 * time.Second

// ahead has the rows of all other primaries lead to a group's new one in the moment in which that opens. It returns when they do, or when nothing
// comes of it: the round that follows puts right what is left.
func (c *Leader) ahead(ctx context.Context, lead Lead) {
	s := lead.State()
	g, ok := coming(s)
	if !ok || g.Epoch == c.awaited || !s.Cluster.Settings.Citus {
		return
	}
	c.awaited = g.Epoch
	wants, err := plan.WantAll(s.AsOpened(g.ID))
	if err != nil {
		return // the round says so
	}
	ctx, cancel := context.WithTimeout(ctx, aheadLimit)
	defer cancel()
	open, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- c.cfg.Citus.PrewriteAddress(ctx, lead.Term(), wants, g.ID, open) }()
	before := primaries(s, nil)
	for {
		select {
		case err := <-done:
			if err != nil {
				c.cfg.Log.Debug("could not update pg_dist_node before the new primary opens", "group", int(g.ID), "error", err)
			}
			return
		case <-c.meta:
		}
		now := lead.State()
		switch at := now.Groups[g.ID]; {
		case open == nil:
		case at.Epoch == g.Epoch && at.Opened():
			if c.cfg.WaitOpen != nil {
				_ = c.cfg.WaitOpen(ctx, now, g.ID) // the rows are right either way
			}
			close(open)
			open = nil
		case at.Epoch != g.Epoch, !at.Held(), !slices.Equal(primaries(now, before), before): // nothing, or not this alone, comes of it
			cancel()
		}
	}
}

// coming is the group, if there is exactly one, whose new holder is not open yet, and for which no planned work makes clients wait.
func coming(s *fsm.State) (found fsm.Group, ok bool) {
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		if !g.Held() || g.Opened() || g.Retired || id == 0 {
			continue
		}
		if ok || g.Op.Pausing() {
			return fsm.Group{}, false
		}
		found, ok = g, true
	}
	return found, ok
}
