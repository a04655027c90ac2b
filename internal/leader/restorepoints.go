package leader

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// maxClockSkew is how far the clocks of hosts may differ.
const maxClockSkew = 30 * time.Second

// writeScheduledRestorePoints writes the scheduled restore points of a Citus cluster. It skips a point that cannot be
// written in time, and one that would equal the previous point.
func (l *Leader) writeScheduledRestorePoints(ctx context.Context, lead Leadership) {
	defer l.restorePointError.Store(nil)
	began := time.Now()
	var last time.Time
	var idle idleTracker
	for wait := decideInterval; poll.Sleep(ctx, wait); {
		s, now := lead.State(), time.Now()
		wait = poll.UntilMultiple(idleDecideInterval)
		every := s.Cluster.Settings.Backups.PointEvery
		if every == 0 || s.Cluster.Settings.Backups.Tool == "" {
			l.restorePointError.Store(nil)
			continue
		}
		p := fsm.ScheduledPoint(now.Truncate(every).Add(every), every)
		if p.At.After(last) {
			wait = min(wait, max(p.From.Sub(now), decideInterval))
		} else {
			wait = min(wait, p.At.Sub(now)) // The time for the next point may begin immediately after this one.
		}
		early := now.Sub(began) < min(every, maxClockSkew) // The previous leader may have used this point's name.
		if early || now.Before(p.From) || !p.At.After(last) || !s.NeedsCommonRestorePoint() {
			continue
		}
		last, wait = p.At, decideInterval
		finished := countFinishedTransactions(ctx, lead, l.cfg.Citus)
		if idle.isLastPointCurrent(s, finished) {
			idle.skippedAt = now
			l.restorePointError.Store(nil)
			continue
		}
		why := ""
		if _, err := WriteRestorePoint(ctx, lead, l.cfg.Citus, p); err == nil {
			idle.recordPoint(s, p, finished)
		} else if ctx.Err() == nil {
			l.cfg.Log.Warn("could not create the scheduled restore point", "at", p.At, "error", err)
			if now.Sub(idle.skippedAt) > fsm.MaxMissedPoints*every { // The last point's age alone is no problem.
				why = err.Error()
			}
		}
		l.restorePointError.Store(&why)
	}
}

// countFinishedTransactions returns citus.Pool.CountFinishedTransactions, or nil if that is unknown.
func countFinishedTransactions(ctx context.Context, lead Leadership, pool *citus.Pool) map[fsm.GroupID]int64 {
	s := lead.State()
	if len(s.Cluster.Settings.Databases) == 0 {
		return nil
	}
	want, err := plan.Want(s, s.Cluster.Settings.Databases[0])
	if err != nil {
		return nil
	}
	return pool.CountFinishedTransactions(ctx, lead.Term(), want)
}

// idleTracker finds out whether any transaction has finished since the last scheduled restore point.
type idleTracker struct {
	pointAt  time.Time
	epochs   map[fsm.GroupID]fsm.Epoch
	expected map[fsm.GroupID]int64 // the finished transactions, if only the point's own have followed it
	// isRepeated means that the last point equals the one before. A restore without primaries needs that: it reaches
	// only a point whose time precedes the last archived transaction.
	isRepeated bool
	skippedAt  time.Time // when a point was last skipped because nothing had changed
}

// recordPoint notes that the point p was written. The other arguments are from just before that.
func (t *idleTracker) recordPoint(s *fsm.State, p fsm.RestorePoint, finished map[fsm.GroupID]int64) {
	t.isRepeated = t.isUnchanged(s, finished)
	t.pointAt, t.expected = p.At, finished
	t.epochs, _ = stableEpochs(s) // Without epochs, no point is skipped.
	for id := range finished {
		t.expected[id] += citus.TransactionsPerRestorePoint(len(s.Cluster.Settings.Databases))
	}
}

// isLastPointCurrent reports whether the last scheduled point has every commit, so that the next one can be skipped.
func (t *idleTracker) isLastPointCurrent(s *fsm.State, finished map[fsm.GroupID]int64) bool {
	return t.isRepeated && t.isUnchanged(s, finished) && s.MaySkipPointAfter(t.pointAt)
}

func (t *idleTracker) isUnchanged(s *fsm.State, finished map[fsm.GroupID]int64) bool {
	epochs, err := stableEpochs(s)
	return err == nil && maps.Equal(epochs, t.epochs) && len(finished) > 0 && maps.Equal(finished, t.expected)
}

// RestorePointError returns why the last scheduled restore point was skipped, or an empty string.
func (l *Leader) RestorePointError() string {
	if why := l.restorePointError.Load(); why != nil {
		return *why
	}
	return ""
}

// WriteRestorePoint creates a PostgreSQL restore point in all groups, no later than p.At, and records it in the
// replicated state. It returns the restore point as recorded.
func WriteRestorePoint(
	ctx context.Context, lead Leadership, pool *citus.Pool, p fsm.RestorePoint,
) (fsm.RestorePoint, error) {
	s := lead.State()
	epochs, err := stableEpochs(s)
	if err != nil {
		return p, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // A failover needs the pool's connections, so it cancels the restore point.
		defer cancel()
		for poll.Sleep(ctx, busyDecideInterval) {
			if now, err := stableEpochs(lead.State()); err != nil || !maps.Equal(now, epochs) {
				return
			}
		}
	}()
	made := fsm.RestorePointCreated{At: p.At, Epochs: epochs}
	if s.NeedsSitePoints() {
		made.Ends = map[fsm.GroupID]fsm.LSN{}
	}
	omitted := listOmittedGroups(ctx, s, pool)
	if err := createRestorePoint(ctx, s, lead.Term(), pool, p, made.Ends); err != nil {
		return p, err
	}
	if len(omitted) > 0 { // A shard may have arrived since the first check.
		omitted = listOmittedGroups(ctx, s, pool)
	}
	for _, id := range omitted {
		delete(made.Ends, id)
	}
	if p.Name != "" {
		p.At = time.Now()
		made.Name = p.Name
		made.From = p.From
		made.At = p.At
	}
	res, err := lead.Submit(ctx, made)
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return p, err
}

// listOmittedGroups returns the groups that the standby site is missing, provided that they have no shards.
func listOmittedGroups(ctx context.Context, s *fsm.State, pool *citus.Pool) []fsm.GroupID {
	groups := decide.ListUnprotectedGroups(s)
	wants, err := plan.WantAll(s)
	if len(groups) == 0 || err != nil {
		return nil
	}
	for _, w := range wants {
		if loss, err := pool.Admin.FindLoss(ctx, w, groups); err != nil || len(loss.Shards) > 0 {
			return nil
		}
	}
	return groups
}

func createRestorePoint(
	ctx context.Context, s *fsm.State, term uint64, pool *citus.Pool, p fsm.RestorePoint, ends map[fsm.GroupID]fsm.LSN,
) error {
	wants, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	if s.NeedsCommonRestorePoint() && len(wants) > 0 {
		return pool.CreateRestorePoint(ctx, term, wants, p.WALName(), p.At, ends)
	}
	want, err := plan.Want(s, "postgres")
	if err != nil {
		return err
	}
	return pool.CreatePlainRestorePoint(ctx, term, want, p.WALName())
}

// stableEpochs returns the epochs of all groups. It fails if a group has no primary or is about to change it.
func stableEpochs(s *fsm.State) (map[fsm.GroupID]fsm.Epoch, error) {
	epochs := map[fsm.GroupID]fsm.Epoch{}
	for _, id := range s.ActiveGroups() {
		g := s.Groups[id]
		if !g.IsOpen() || g.Lease.Revoked || g.Op.BlocksClients() && g.Op.Phase != fsm.Check {
			return nil, fmt.Errorf("group %d has no primary, or its primary is about to change", id)
		}
		epochs[id] = g.Epoch
	}
	return epochs, nil
}
