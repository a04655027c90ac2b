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
)

// clockSkew is how far the clocks of hosts may differ.
const clockSkew = 30 * time.Second

// keepPoints writes the scheduled restore points of a Citus cluster. A point that cannot be written in time is left out.
func (c *Leader) keepPoints(ctx context.Context, lead Lead) {
	defer c.noPoint.Store(nil)
	began := time.Now()
	var last time.Time
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		s, now := lead.State(), time.Now()
		every := s.Cluster.Settings.Backups.Points
		if every == 0 || s.Cluster.Settings.Backups.Tool == "" {
			c.noPoint.Store(nil)
			continue
		}
		p := fsm.Scheduled(now.Truncate(every).Add(every), every)
		early := now.Sub(began) < min(every, clockSkew) // the former leader may have used this name
		if early || now.Before(p.From) || !p.At.After(last) || !s.Together() {
			continue
		}
		last = p.At
		why := ""
		if _, err := WritePoint(ctx, lead, c.cfg.Citus, p); err != nil && ctx.Err() == nil {
			why = err.Error()
			c.cfg.Log.Warn("scheduled restore point skipped", "at", p.At, "error", err)
		}
		c.noPoint.Store(&why)
	}
}

// NoPoint says why the last scheduled restore point was left out; empty: it was not.
func (c *Leader) NoPoint() string {
	if why := c.noPoint.Load(); why != nil {
		return *why
	}
	return ""
}

// WritePoint writes a restore point in all groups before p.At, and records it. It returns the point as recorded.
func WritePoint(ctx context.Context, lead Lead, pool *citus.Pool, p fsm.Point) (fsm.Point, error) {
	s := lead.State()
	epochs, err := steady(s)
	if err != nil {
		return p, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a failover needs the pool
		defer cancel()
		untilMoved(ctx, lead, epochs)
	}()
	if err := intoWAL(ctx, s, lead.Term(), pool, p); err != nil {
		return p, err
	}
	made := fsm.PointMade{At: p.At, Epochs: epochs}
	if p.Name != "" {
		p.At = time.Now()
		made.Name, made.From, made.At = p.Name, p.From, p.At
	}
	res, err := lead.Submit(ctx, made)
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	return p, err
}

func intoWAL(ctx context.Context, s *fsm.State, term uint64, pool *citus.Pool, p fsm.Point) error {
	wants, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	if s.Together() && len(wants) > 0 {
		return pool.CreateRestorePoint(ctx, term, wants, p.InWAL(), p.At)
	}
	want, err := plan.Want(s, "postgres")
	if err != nil {
		return err
	}
	return pool.CreatePlainRestorePoint(ctx, term, want, p.InWAL())
}

// steady returns the epochs of all groups, if each has a primary that is to stay.
func steady(s *fsm.State) (map[fsm.GroupID]fsm.Epoch, error) {
	epochs := map[fsm.GroupID]fsm.Epoch{}
	for _, id := range s.Active() {
		g := s.Groups[id]
		if !g.Opened() || g.Lease.Revoked || g.Op.Pausing() {
			return nil, fmt.Errorf("group %d has no primary, or is about to have another", id)
		}
		epochs[id] = g.Epoch
	}
	return epochs, nil
}

// untilMoved returns when a group loses its primary, or ctx ends.
func untilMoved(ctx context.Context, lead Lead, epochs map[fsm.GroupID]fsm.Epoch) {
	tick := time.NewTicker(fastLook)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if now, err := steady(lead.State()); err != nil || !maps.Equal(now, epochs) {
			return
		}
	}
}
