package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// job is the one action under way.
type job struct {
	name   string
	cancel context.CancelFunc
	force  force
}

// force orders actions: one of greater force cancels the one under way.
type force int

const (
	quick   force = iota // anything but safety
	fencing              // through the sentinel
	killing              // without it
)

type jobDone struct {
	name  string
	force force
	err   error
}

// Times an action may take before it is given up and looked at again. A clone or rewind has none: it shows progress.
const (
	quickTimeout   = 10 * time.Second
	barrierTimeout = time.Second
	promoteTimeout = time.Minute
	initTimeout    = 5 * time.Minute
	longTimeout    = 30 * 24 * time.Hour
	maxBackoff     = 10 * time.Second
	startupGrace   = 50 * time.Millisecond
	informedWithin = 2 * time.Second        // the first start waits so long for the newest state, and goes on without
	startPause     = 250 * time.Millisecond // between two starts of PostgreSQL: a recruit ends the job that waits for the first breath. It doubles
	mostDoubled    = 4                      // so often at most while PostgreSQL does not answer
	safetyBackoff  = 100 * time.Millisecond
	echoTimeout    = 300 * time.Millisecond
)

// errNotYet is no failure: the same action will be decided again.
var errNotYet = errors.New("not yet")

// act starts the plan's action as the job. A safety action cancels the job under way first.
func (a *Agent) act(ctx context.Context, v decide.View, p decide.Plan) {
	if p.Action == nil {
		return
	}
	name, f, timeout, run := a.executor(v, p.Action)
	if v.Backoff > 0 && name == a.failedJob {
		return // safety rules stand above the one that waits
	}
	if _, starts := p.Action.(decide.StartPG); starts {
		if time.Since(a.started) < startPause<<min(max(a.starts-1, 0), mostDoubled) {
			return
		}
		a.started = time.Now()
		a.starts++
	}
	if a.job != nil {
		if f <= a.job.force {
			return
		}
		a.job.cancel()
		a.finish(<-a.jobs)
	}
	a.start(ctx, name, f, timeout, run)
}

func (a *Agent) start(ctx context.Context, name string, f force, timeout time.Duration, run func(context.Context) error) {
	jctx, cancel := context.WithTimeout(ctx, timeout)
	a.job = &job{name: name, cancel: cancel, force: f}
	go func() {
		err := run(jctx)
		if err != nil && jctx.Err() != nil && ctx.Err() == nil && errors.Is(jctx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("%s took longer than %s: %w", name, timeout, err)
		}
		cancel()
		a.jobs <- jobDone{name, f, err}
	}()
}

// finish takes a job's outcome: failures back off, growing to ten seconds.
func (a *Agent) finish(d jobDone) {
	a.job = nil
	switch {
	case d.err == nil:
		a.failures, a.failed, a.failedJob, a.backoff = 0, "", "", time.Time{}
	case errors.Is(d.err, errNotYet) || errors.Is(d.err, context.Canceled):
	default:
		a.failures++
		a.failed, a.failedJob = fmt.Sprintf("%s: %v", d.name, d.err), d.name
		limit := maxBackoff
		if d.force > quick {
			limit = safetyBackoff
		}
		a.backoff = time.Now().Add(min(100*time.Millisecond<<min(a.failures, 10), limit))
		a.cfg.Log.Error("action failed", "action", d.name, "error", d.err, "again_in", time.Until(a.backoff).String())
	}
	nudge(a.wake)
}

// executor maps an action to what is done. Everything that can hurt checks its epoch again.
func (a *Agent) executor(v decide.View, action decide.Action) (name string, f force, timeout time.Duration, run func(context.Context) error) {
	pg, r := a.cfg.Postgres, a.roster(v.State)
	if name, run := a.atMaintenance(r, action); run != nil {
		return name, quick, quickTimeout, run
	}
	switch x := action.(type) {
	case decide.Fence:
		if x.Late {
			return "stopping PostgreSQL at once", fencing, quickTimeout, a.fenceLate
		}
		return "stopping PostgreSQL at once", fencing, quickTimeout, func(ctx context.Context) error { return a.stopped(ctx, true) }
	case decide.KillAll:
		return "killing PostgreSQL", killing, quickTimeout, a.killAll
	case decide.StopPG:
		return "stopping PostgreSQL", fencing, promoteTimeout, a.stopUnplanned
	case decide.RepairRoles:
		return "repairing the roles", fencing, promoteTimeout, func(ctx context.Context) error { return a.repairRoles(ctx, r, x.Epoch) }
	case decide.StepDown:
		return "stopping for planned work", quick, promoteTimeout, a.stepDown
	case decide.Release:
		return "giving the lease back", quick, quickTimeout, func(ctx context.Context) error { return a.release(ctx, r, x.Epoch, v.Sentinel.Exit) }
	case decide.InitDB:
		return string(fsm.StateInitializing), quick, initTimeout, func(ctx context.Context) error { return a.initDB(ctx, r) }
	case decide.Announce:
		return "announcing", quick, quickTimeout, func(ctx context.Context) error { return a.announce(ctx, r) }
	case decide.Clone:
		return cloning, quick, longTimeout, func(ctx context.Context) error { return a.clone(ctx, v, x) }
	case decide.Rewind:
		return string(fsm.StateRewinding), quick, longTimeout, func(ctx context.Context) error { return a.rewind(ctx, v, x) }
	case decide.TrimWAL:
		return "setting WAL aside", quick, initTimeout, func(ctx context.Context) error { return a.trimWAL(ctx, r, x) }
	case decide.PutRestored:
		return "putting restored data in place", quick, initTimeout, func(ctx context.Context) error { return a.putRestored(ctx, r, x.ID) }
	case decide.StartPG:
		return starting, quick, quickTimeout, func(ctx context.Context) error { return a.startPG(ctx, r) }
	case decide.Adopt:
		return "adopting", quick, quickTimeout, func(ctx context.Context) error { return a.adopt(ctx, r, x.Epoch) }
	case decide.Configure:
		return "configuring", quick, quickTimeout, func(ctx context.Context) error { return a.configure(ctx, r, x.Conf, pg.Configure) }
	case decide.Preset:
		return "configuring", quick, quickTimeout, func(ctx context.Context) error { return a.configure(ctx, r, x.Conf, pg.PrepareStart) }
	case decide.FreeReplay:
		return "unblocking replay", quick, quickTimeout, pg.UnblockReplay
	case decide.GiveBack:
		return "giving the lease back", quick, quickTimeout, func(ctx context.Context) error { return a.strayed(ctx, r, x) }
	case decide.Promote:
		return "promoting", quick, promoteTimeout, func(ctx context.Context) error { return a.promote(ctx, r, x) }
	}
	name, timeout, run = a.primaryExecutor(r, action)
	return name, quick, timeout, run
}

// primaryExecutor maps the actions of a running primary to the functions that carry them out.
func (a *Agent) primaryExecutor(r Topology, action decide.Action) (string, time.Duration, func(context.Context) error) {
	switch x := action.(type) {
	case decide.Record:
		return "recording", quickTimeout, func(ctx context.Context) error { return a.record(ctx, r, x.Epoch, nil) }
	case decide.Confirm:
		return "confirming", quickTimeout, func(ctx context.Context) error { return a.confirm(ctx, r, x) }
	case decide.RestoreSync:
		run := func(ctx context.Context) error { return a.restoreSync(ctx, r, x) }
		return "restoring synchronous_standby_names", quickTimeout, run
	case decide.Slots:
		return "slots", quickTimeout, func(ctx context.Context) error { return a.cfg.Postgres.EnsureMemberSlots(ctx, r) }
	case decide.Equip:
		return "equipping", promoteTimeout, func(ctx context.Context) error { return a.equip(ctx, r, x.Epoch) }
	case decide.MakeEligible:
		return "making members eligible", quickTimeout, func(ctx context.Context) error { return a.takeIn(ctx, r, x) }
	case decide.ProposeSync:
		run := func(ctx context.Context) error { return a.proposeSync(ctx, r, x) }
		return "changing the synchronous set", quickTimeout, run
	}
	err := fmt.Errorf("action %T has no executor", action)
	return "nothing", quickTimeout, func(context.Context) error { return err }
}

func (a *Agent) proposeSync(ctx context.Context, r Topology, x decide.ProposeSync) error {
	return a.submit(ctx, fsm.SyncPropose{Group: r.Group.ID, Epoch: x.Epoch, Pair: x.Pair, Reason: x.Reason})
}

// submit proposes; a refusal is an error.
func (a *Agent) submit(ctx context.Context, c fsm.Command) error {
	res, err := a.propose(ctx, c)
	if err != nil {
		return fmt.Errorf("propose %s: %w", c.Kind(), err)
	}
	if !res.OK {
		return fmt.Errorf("propose %s: refused: %s", c.Kind(), res.Reason)
	}
	return nil
}

// propose waits a moment for the log to bring the command here, too: by an older state the same would be decided again.
func (a *Agent) propose(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	res, err := a.cfg.Control.Submit(ctx, c)
	if err != nil {
		return res, err
	}
	t := time.NewTimer(echoTimeout)
	defer t.Stop()
	for a.cfg.Control.State().Index < res.Index {
		select {
		case <-a.moved:
		case <-t.C:
			return res, nil
		case <-ctx.Done():
			return res, nil
		}
	}
	return res, nil
}

// lateStop is how long the sentinel is given for what it should have done by itself. The next primary opens half a second later at the
// earliest: a lease is given to others only that long after its holder must have stopped.
const lateStop = 100 * time.Millisecond

// fenceLate ends a server that outlived its lease, without the sentinel if need be: it may be frozen since a moment ago.
func (a *Agent) fenceLate(ctx context.Context) error {
	sctx, cancel := context.WithTimeout(ctx, lateStop)
	defer cancel()
	err := a.stopped(sctx, true)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return a.killAll(ctx)
}

func (a *Agent) killAll(ctx context.Context) error {
	if err := a.cfg.Sentinel.KillAndReplace(ctx); err != nil {
		return fmt.Errorf("kill PostgreSQL and start another sentinel: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return nil
}

func (a *Agent) announce(ctx context.Context, r Topology) error {
	s, err := a.cfg.Control.Read(ctx) // a starting node replays the past, in which the group had no data yet
	if err != nil {
		return fmt.Errorf("read the newest state first: %w", err)
	}
	if g := s.Groups[r.Group.ID]; g.SystemID != "" || g.ClaimedBy != r.Self {
		return errNotYet
	}
	id, tl, err := a.cfg.Postgres.IdentifySystem(ctx)
	if err != nil {
		return fmt.Errorf("identify the data directory: %w", err)
	}
	if err := a.cfg.Postgres.SetLineage(map[fsm.Timeline]fsm.Epoch{tl: {}}); err != nil {
		return fmt.Errorf("record the first timeline: %w", err)
	}
	return a.submit(ctx, fsm.Initialised{Group: r.Group.ID, Node: r.Self, SystemID: id, Timeline: tl})
}

// still reads the newest state before something that cannot be taken back, and checks that the primary decided on is still
// the primary. What this node knows may be old.
func (a *Agent) still(ctx context.Context, r Topology, e fsm.Epoch) error {
	s, err := a.cfg.Control.Read(ctx)
	if err != nil {
		return fmt.Errorf("read the newest state first: %w", err)
	}
	g := s.Groups[r.Group.ID]
	_, promoted := s.Promoted(g.ID)
	if ready := g.Opened() || promoted && g.Waits(); !ready || g.Epoch != e { // a strict group may need this node to open
		return errNotYet
	}
	return nil
}

func (a *Agent) initDB(ctx context.Context, r Topology) error {
	s, err := a.cfg.Control.Read(ctx)
	if err != nil {
		return fmt.Errorf("read the newest state first: %w", err)
	}
	if g := s.Groups[r.Group.ID]; g.SystemID != "" || g.ClaimedBy != r.Self {
		return errNotYet
	}
	return a.cfg.Postgres.InitDB(ctx)
}

func (a *Agent) clone(ctx context.Context, v decide.View, x decide.Clone) error {
	if err := a.still(ctx, a.roster(v.State), x.Epoch); err != nil {
		return err
	}
	// A standby that follows and finds the log gone has nothing of its own.
	how := CloneOptions{IsPrefix: v.PG.WALRemoved && v.Conf.Upstream != ""}
	if v.Sentinel.Postmaster != 0 {
		// While it runs it answers clients, and has what it has.
		if err := a.cfg.Postgres.CheckCloneSpace(ctx, v.State.Nodes[x.From], how); err != nil {
			return err
		}
		if err := a.stop(ctx); err != nil {
			return err
		}
	}
	return a.cfg.Postgres.Clone(ctx, v.State.Nodes[x.From], x.Epoch, a.roster(v.State).Group.Lineage(), how)
}

func (a *Agent) rewind(ctx context.Context, v decide.View, x decide.Rewind) error {
	if err := a.still(ctx, a.roster(v.State), x.Epoch); err != nil {
		return err
	}
	if v.Sentinel.Postmaster != 0 {
		if err := a.stop(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go a.whileHeld(ctx, cancel, a.roster(v.State).Group.ID, x.Epoch)
	err := a.cfg.Postgres.Rewind(ctx, v.State.Nodes[x.From], x.Epoch, a.roster(v.State).Group.Lineage(), x.Fork)
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return err
}

// whileHeld ends work that needs the primary of an epoch when that epoch ends: what is missing will not come any more.
func (a *Agent) whileHeld(ctx context.Context, end context.CancelFunc, g fsm.GroupID, e fsm.Epoch) {
	t := time.NewTicker(slowPace)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		if l := a.cfg.Control.State().Groups[g].Lease; l.Holder == "" || l.Epoch != e {
			end()
			return
		}
	}
}

func (a *Agent) adopt(ctx context.Context, r Topology, e fsm.Epoch) error {
	a.lease.mu.Lock()
	held, until, ok := a.lease.holder.Until()
	a.lease.mu.Unlock()
	leave, err := a.pledge.beginPromotion(a.cfg.Clock())
	if err != nil {
		return err
	}
	defer leave()
	last, granted := r.Group.LastGrant()
	if !ok || held != e || !granted || last.Epoch != e {
		return errNotYet
	}
	if err := a.cfg.Postgres.SetLineage(map[fsm.Timeline]fsm.Epoch{last.Timeline: e}); err != nil {
		return fmt.Errorf("record the timeline that goes on: %w", err)
	}
	// Before the server: a sentinel that has it under no epoch would show a primary under another one, which is fenced.
	if err := a.cfg.Sentinel.SetDeadline(ctx, e, until); err != nil {
		return fmt.Errorf("hand over the deadline: %w", err)
	}
	if err := a.cfg.Sentinel.Adopt(ctx, e); err != nil {
		return fmt.Errorf("adopt the running server: %w", err)
	}
	_ = a.ping(ctx) // the heartbeat will tell otherwise
	return a.cfg.Postgres.Configure(ctx, r, decide.Conf{Phase: decide.Members, Epoch: e})
}
