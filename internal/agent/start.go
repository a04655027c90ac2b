package agent

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm/decide"
)

// cleanStart is a postmaster that began with the data of a primary that stopped cleanly.
type cleanStart struct {
	decide.Shutdown
	postmaster int
}

// startPG starts a standby that follows no server. It serves readers what it has.
func (a *Agent) startPG(ctx context.Context, r Topology) error {
	if !a.informed { // what was set while this host was away is to count from the start
		a.informed = true
		rctx, cancel := context.WithTimeout(ctx, informedWithin)
		s, err := a.cfg.Control.Read(rctx)
		cancel()
		if err == nil && s.RevisionOf(a.cfg.Self) != r.Parameters.Revision {
			return errNotYet
		}
	}
	if err := a.cfg.Postgres.PrepareStart(ctx, r, decide.Conf{Phase: decide.Closed}); err != nil {
		return fmt.Errorf("prepare the start: %w", err)
	}
	a.cleanStart.Store(nil)
	tl, last, clean, unknown := a.cfg.Postgres.Ended(ctx)
	if err := a.cfg.Sentinel.Start(ctx); err != nil {
		return fmt.Errorf("start PostgreSQL: %w", err)
	}
	err := a.firstBreath(ctx)
	if err == nil && unknown == nil && clean {
		a.cleanStart.Store(&cleanStart{decide.Shutdown{Timeline: tl, LSN: last}, a.sentinel.get().Postmaster})
	}
	return err
}

// firstBreath waits until the new postmaster has outlived the moment in which most failed starts end, so that one that
// cannot start is not started again at once.
func (a *Agent) firstBreath(ctx context.Context) error {
	t := time.NewTimer(startupGrace)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := a.ping(ctx); err != nil {
		return fmt.Errorf("ask the sentinel after the start: %w", err)
	}
	if st := a.sentinel.get(); st.Postmaster == 0 {
		return fmt.Errorf("PostgreSQL ended at once (%s): its log has the reason", st.Exit)
	}
	return nil
}
