package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
)

// PreparePromotion implements agent.Postgres.
func (p *Postgres) PreparePromotion(ctx context.Context, r agent.Topology) error {
	if err := p.dropIncompleteCopies(ctx, r); err != nil {
		return fmt.Errorf("drop incomplete copies of slots: %w", err)
	}
	return p.m.Server.ReinstateUnlogged(ctx)
}

// AwaitPromotion implements agent.Postgres.
func (p *Postgres) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		p.m.Server.AwaitPromotion(ctx, 100*time.Millisecond)
		o := p.m.Monitor.Observe(ctx)
		if o.Reachable && !o.InRecovery {
			if err := p.m.Unlogged.RemovePreservedLinks(); err != nil {
				return 0, 0, 0, err
			}
			return p.m.Server.PromotionPoint(o)
		}
		if !o.Running {
			return 0, 0, 0, errors.New("PostgreSQL ended during the promotion: see its log")
		}
		select {
		case <-ctx.Done():
			return 0, 0, 0, fmt.Errorf("promotion still replays, at %s: %w", o.ReplayLSN, ctx.Err())
		case <-tick.C:
		}
	}
}

// WritesShutdownCheckpoint implements agent.Postgres.
func (p *Postgres) WritesShutdownCheckpoint(ctx context.Context) bool {
	return p.m.Host.WritesShutdownCheckpoint(ctx)
}
