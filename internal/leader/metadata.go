package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// MetadataReport is the outcome of one look at the Citus metadata.
type MetadataReport struct {
	At          time.Time      `json:"at"`
	Synced      bool           `json:"synced"`
	Differences []string       `json:"differences,omitempty"`
	Error       string         `json:"error,omitempty"`
	Waits       []string       `json:"waits,omitempty"` // what has to happen first where nothing can be put right just now
	Rows        []citus.Report `json:"rows,omitempty"`
	Left        []string       `json:"left,omitempty"` // databases that are not listed any more, which are left as they are

	Prepared []plan.Prepared `json:"prepared,omitempty"` // prepared transactions that keep their locks for long, in any database
}

const (
	metadataEvery = 1500 * time.Millisecond // what was changed by hand is right again within two seconds
	metadataAgain = 250 * time.Millisecond
	metadataSoon  = 30 * time.Second // after a change of a primary; what is not in sync by then waits for a person
	metadataLimit = 20 * time.Second
	everyGroup    = fsm.GroupID(-1) // is no group: none is left out
)

// keepMetadata looks at once when a group has another open primary, and otherwise so often that rows changed by hand are put right as well.
func (c *Leader) keepMetadata(ctx context.Context, lead Lead) {
	var seen []string
	next, tookOver := time.Now(), false
	var changed time.Time
	for {
		t := time.NewTimer(time.Until(next))
		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		case <-c.meta:
			t.Stop()
			c.ahead(ctx, lead)
			if slices.Equal(primaries(lead.State(), seen), seen) {
				continue
			}
		}
		s := lead.State()
		next = time.Now().Add(metadataEvery)
		if !s.Cluster.Settings.Citus {
			continue
		}
		rctx, cancel := context.WithTimeout(ctx, metadataLimit)
		if !tookOver {
			c.takeOver(rctx, lead.Term(), s)
			tookOver = true
		}
		rep, err := c.interruptible(rctx, lead)
		cancel()
		if errors.Is(err, errOvertaken) {
			c.ahead(ctx, lead)
			next = time.Now()
			continue
		}
		if errors.Is(err, citus.ErrPaused) { // an operation has the metadata: that is no news
			next = time.Now().Add(metadataAgain)
			continue
		}
		if now := primaries(s, seen); !slices.Equal(now, seen) {
			seen, changed = now, time.Now()
		}
		c.noteMetadata(rep)
		if !rep.Synced && time.Since(changed) < metadataSoon {
			next = time.Now().Add(metadataAgain)
		}
	}
}

// errOvertaken says that a round was broken off for a new primary.
var errOvertaken = errors.New("a group gets another primary")

// interruptible is a round that gives way when a group is about to have a new primary: it may be waiting for the one before.
func (c *Leader) interruptible(ctx context.Context, lead Lead) (rep MetadataReport, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		rep, err = c.reconcile(ctx, lead)
	}()
	for {
		select {
		case <-done:
			return rep, err
		case <-c.meta:
		}
		if g, ok := coming(lead.State()); ok && g.Epoch != c.awaited {
			cancel()
			<-done
			return rep, errOvertaken
		}
		defer nudge(c.meta) // what has moved is looked at after the round
	}
}

// takeOver ends what leaders of earlier terms hold: a pause of theirs would keep the first round waiting. Servers that do not answer are
// skipped: their own timeout ends such a session.
func (c *Leader) takeOver(ctx context.Context, term uint64, s *fsm.State) {
	ws, err := plan.WantAll(s)
	if err == nil {
		err = pause.TakeOver(c.cfg.Citus, ctx, term, ws, everyGroup)
	}
	if err != nil {
		c.cfg.Log.Debug("could not end all sessions of earlier Raft leaders", "error", err)
	}
}

// reconcile looks once at every database and repairs what it finds. It reads the state again before each, as a round can take seconds. The
// error is citus.ErrPaused or nil; all others are in the report.
func (c *Leader) reconcile(ctx context.Context, lead Lead) (MetadataReport, error) {
	out := MetadataReport{At: time.Now(), Synced: true}
	databases := lead.State().Cluster.Settings.Databases
	out.Left = c.leave(databases)
	var errs []error
	for _, db := range databases {
		want, err := plan.Want(lead.State(), db)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		rep, err := c.cfg.Citus.Reconcile(ctx, lead.Term(), want)
		if errors.Is(err, citus.ErrPaused) {
			return out, err
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("database %s: %w", db, err))
		}
		for _, d := range rep.Differences {
			out.Differences = append(out.Differences, db+": "+d)
		}
		for _, w := range rep.Waits {
			out.Waits = append(out.Waits, db+": "+w)
		}
		out.Prepared = plan.MergePrepared(out.Prepared, rep.Prepared)
		for _, p := range rep.Problems {
			errs = append(errs, fmt.Errorf("database %s: %s", db, p))
		}
		out.Synced = out.Synced && rep.Synced
		out.Rows = append(out.Rows, rep)
	}
	if err := errors.Join(errs...); err != nil {
		out.Error, out.Synced = err.Error(), false
	}
	return out, nil
}

// leave closes the sessions with databases that are not listed any more, and remembers these for the report.
func (c *Leader) leave(databases []string) []string {
	c.left = append(c.left, c.cfg.Citus.CloseUnlistedDatabases(databases)...)
	slices.Sort(c.left)
	c.left = slices.DeleteFunc(slices.Compact(c.left), func(db string) bool { return slices.Contains(databases, db) })
	return slices.Clone(c.left)
}

func (c *Leader) noteMetadata(rep MetadataReport) {
	old := c.report.Load()
	if rep.Error != "" && (old == nil || old.Error != rep.Error) {
		c.cfg.Log.Warn("could not repair citus metadata", "error", rep.Error)
	}
	for _, d := range rep.Differences {
		c.cfg.Log.Info("citus metadata repaired", "difference", d)
	}
	c.report.Store(&rep)
}

// primaries names the open primary of every group with its epoch, and where that has to be known: when this moves, rows must move. A group
// without one is as it was before: there is nothing to tell yet.
func primaries(s *fsm.State, before []string) []string {
	out := []string{strings.Join(s.Cluster.Settings.Databases, ",")}
	for i, id := range s.GroupIDs() {
		text := fmt.Sprint(id, " ")
		n, open := s.Primary(id)
		p, promoted := s.Promoted(id)
		switch {
		case s.Groups[id].Retired:
			text += "retired"
		case open:
			text += n.Postgres + " " + s.Groups[id].Epoch.String()
		case promoted && id == 0:
			text += "promoted " + p.Postgres
		case i+1 < len(before) && strings.HasPrefix(before[i+1], text):
			text = before[i+1]
		}
		out = append(out, text)
	}
	return out
}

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
