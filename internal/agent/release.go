package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// While PostgreSQL stops for planned work, clients wait: what holds it up is ended, the more firmly the longer it takes.
const (
	shutdownPollInterval = 250 * time.Millisecond // between looks at how far a stop is
	senderGrace          = time.Second            // from the last record on: walsenders that wait for a standby which does not confirm it
	senderTimeout        = 3 * time.Second        // all of them: one may keep the last record from being written
	fastShutdownTimeout  = 5 * time.Second        // then whatever is left; the member with the last record is still looked at
	hookLimit            = 5 * time.Second        // for the operator's hook before all that
)

// stop stops PostgreSQL cleanly, after the operator's hook.
func (a *Agent) stop(ctx context.Context) error {
	a.beforeStop(ctx)
	return a.stopped(ctx, false)
}

// stopUnplanned is stop for a rule: no hook of a primary may hold up a fence.
func (a *Agent) stopUnplanned(ctx context.Context) error {
	if a.sentinel.get().Primary {
		return a.stopped(ctx, false)
	}
	return a.stop(ctx)
}

func (a *Agent) beforeStop(ctx context.Context) {
	role := "standby"
	switch st := a.sentinel.get(); {
	case st.Postmaster == 0:
		return
	case st.Primary:
		role = "primary"
	}
	a.cfg.Hooks.BeforeStop(ctx, a.roster(a.cfg.Control.State()), role)
}

// stopped stops PostgreSQL and returns when the sentinel has seen the last process go.
func (a *Agent) stopped(ctx context.Context, immediate bool) error {
	a.stopping.Add(1)
	defer a.stopping.Add(-1)
	if err := a.cfg.Sentinel.Stop(ctx, immediate); err != nil {
		return fmt.Errorf("stop PostgreSQL: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}

// stepDown stops PostgreSQL cleanly, so that the standbys have everything up to its last record.
func (a *Agent) stepDown(ctx context.Context) error {
	hctx, end := context.WithTimeout(ctx, hookLimit)
	a.beforeStop(hctx)
	end()
	sctx, done := context.WithCancel(ctx)
	defer done()
	go a.endSenders(sctx)
	fctx, cancel := context.WithTimeout(ctx, fastShutdownTimeout)
	defer cancel()
	err := a.stopped(fctx, false)
	if err == nil || fctx.Err() == nil || ctx.Err() != nil {
		return err
	}
	if a.awaitRestartCheckpoint(ctx) {
		return nil
	}
	return a.stopped(ctx, true)
}

// awaitRestartCheckpoint lets a primary that restarts finish its shutdown checkpoint, because an immediate shutdown
// would empty the unlogged tables. It reports whether PostgreSQL has stopped.
func (a *Agent) awaitRestartCheckpoint(ctx context.Context) bool {
	op := a.roster(a.cfg.Control.State()).Group.Op
	if op == nil || op.Kind != fsm.Restart || !a.cfg.Postgres.WritesShutdownCheckpoint(ctx) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, decide.RestartCheckpointLimit)
	defer cancel()
	go a.endSenders(ctx)
	return a.stopped(ctx, false) == nil
}

// endSenders ends the walsenders that hold up a stop. Without the last record no standby follows on and the former primary has to be rewound, so they
// get the time that the server needs to write it, which is long on a busy host.
func (a *Agent) endSenders(ctx context.Context) {
	tick := time.NewTicker(shutdownPollInterval)
	defer tick.Stop()
	end := time.Now().Add(senderTimeout)
	for written := false; time.Now().Before(end); {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if written {
			continue
		}
		if _, _, ok, err := a.cfg.Postgres.Ended(ctx); err == nil && ok {
			written, end = true, time.Now().Add(senderGrace)
		}
	}
	if err := a.cfg.Postgres.EndSenders(ctx); err != nil && ctx.Err() == nil {
		a.cfg.Log.Warn("walsenders delay the shutdown", "error", err)
	}
}

// Restart stops a standby's PostgreSQL cleanly; the rules start it again. A primary is restarted by an operation, whose
// clients wait.
func (a *Agent) Restart(ctx context.Context) error {
	return patient(ctx, func() error {
		reply := make(chan error, 1)
		select {
		case a.restarts <- reply:
			return <-reply
		case <-ctx.Done():
			return fmt.Errorf("restart: %w", ctx.Err())
		}
	})
}

// busyError names what a node does just now.
type busyError struct{ job string }

func (e busyError) Error() string { return e.job + " is under way here: try again later" }

// patient asks the loop again while it is busy. Most of what it does takes a moment.
func patient(ctx context.Context, ask func() error) error {
	ctx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	for {
		err := ask()
		if _, busy := errors.AsType[busyError](err); !busy {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(startupGrace):
		}
	}
}

// restart runs in the loop.
func (a *Agent) restart(ctx context.Context) error {
	switch st := a.sentinel.get(); {
	case a.maintained():
		return errMaintained
	case a.job != nil:
		return busyError{a.job.name}
	case st.Primary:
		return errors.New("it is the primary: restart it with its group")
	case st.Postmaster == 0:
		return errors.New("PostgreSQL is not running here")
	}
	a.restarting = true
	a.start(ctx, "restarting", quick, promoteTimeout, func(ctx context.Context) error { return a.stop(ctx) })
	return nil
}

// release gives the lease back, with the last record of a PostgreSQL that stopped cleanly. A refusal means that it is free
// already, which this node's state will show in a moment.
func (a *Agent) release(ctx context.Context, r Topology, e fsm.Epoch, why string) error {
	if err := a.recordOverride(ctx, r.Group.ID, e); err != nil { // The election that follows must know of it.
		return err
	}
	c := fsm.Release{Group: r.Group.ID, Epoch: e, Reason: cmp.Or(why, "its PostgreSQL has ended")}
	if tl, last, ok, err := a.ended(ctx, e); err != nil {
		a.cfg.Log.Warn("could not read PostgreSQL's shutdown state: the election continues without it", "error", err)
	} else if ok {
		c.Timeline, c.LSN = tl, last
	}
	if _, err := a.propose(ctx, c); err != nil {
		return fmt.Errorf("give the lease back: %w", err)
	}
	return nil
}

// ended tells of a clean end on the timeline that this very epoch made.
func (a *Agent) ended(ctx context.Context, e fsm.Epoch) (fsm.Timeline, fsm.LSN, bool, error) {
	local, err := a.cfg.Postgres.Local()
	if err != nil || !local.HasData || local.Unfinished != "" || local.Unmanaged {
		return 0, 0, false, err
	}
	tl, last, ok, err := a.cfg.Postgres.Ended(ctx)
	return tl, last, ok && local.LineageOf(tl) == e, err
}

// repairRoles stops the last primary for it. By an old state another may have come after it, whose log has to win.
func (a *Agent) repairRoles(ctx context.Context, r Topology, last fsm.Epoch) error {
	s, err := a.cfg.Control.Read(ctx)
	if err != nil {
		return fmt.Errorf("read the newest state first: %w", err)
	}
	g := s.Groups[r.Group.ID]
	if now, _ := g.LastGrant(); g.Held() || now.Epoch != last {
		return errNotYet
	}
	if err := a.stopped(ctx, false); err != nil {
		return err
	}
	return a.cfg.Postgres.RepairRoles(ctx)
}
