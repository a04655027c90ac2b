package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// sentinel models the parent process of PostgreSQL. It is guarded by World.mu.
type sentinel struct {
	m                *machine
	instance         string
	dead             bool
	frozen           chan struct{} // closed when the sentinel resumes; nil while it runs
	deadlines        map[fsm.Epoch]lease.Stamp
	newest           fsm.Epoch
	promoted         fsm.Epoch // the newest epoch under which this sentinel has run a primary
	refusedEpochs    map[fsm.Epoch]bool
	events           chan struct{}
	exit             string
	fencingSuspended bool // Fencing is suspended for maintenance mode.

	beforeResume func() // runs once, with the mutex held, before the next ResumeFencing takes effect
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// newSentinel starts a sentinel. It first kills any server that an earlier sentinel started. The mutex is held.
func newSentinel(m *machine) *sentinel {
	if p := m.server.proc; p != nil && !p.startedManually {
		p.kill("left over from an earlier sentinel")
	}
	m.w.lastID++
	s := &sentinel{
		m:             m,
		instance:      fmt.Sprintf("%s.%d-%d", m.name, m.boots, m.w.lastID),
		deadlines:     map[fsm.Epoch]lease.Stamp{},
		refusedEpochs: map[fsm.Epoch]bool{},
		events:        make(chan struct{}, 1),
	}
	if p := m.server.proc; p != nil && !p.startedManually {
		p.parent = s
	}
	m.w.background.Go(s.watch)
	return s
}

// timeLeft returns the time until the epoch's deadline, by the clock that reaches it first. The mutex is held.
func (s *sentinel) timeLeft(e fsm.Epoch) time.Duration {
	until, ok := s.deadlines[e]
	if !ok {
		return 0
	}
	now := s.m.clock()
	return min(until.Raw-now.Raw, until.Boot-now.Boot)
}

// watch enforces the deadline. It requests an immediate shutdown one second before the deadline, and kills the server
// at the deadline.
func (s *sentinel) watch() {
	var soft, overdue *proc
	for {
		s.m.w.mu.Lock()
		stopped := s.frozen
		wait := 100 * time.Millisecond
		isFencing := stopped == nil && !s.dead && !s.fencingSuspended
		if p := s.m.server.proc; isFencing && p != nil && !p.dead && p.parent == s && !p.epoch.IsZero() {
			left := s.timeLeft(p.epoch)
			switch {
			case left <= 0 && overdue != p:
				overdue = p
				s.m.w.background.Go(func() {
					s.killAfter(p, s.m.w.randDuration(s.m.w.minFenceDelay, s.m.w.maxFenceDelay))
				})
			case left <= 0:
				left = time.Second
			case left <= time.Second && soft != p:
				soft = p
				s.m.w.background.Go(func() { p.quit("stopped a second before the end of the lease") })
			}
			wait = min(wait, max(left, time.Millisecond))
		}
		dead := s.dead
		s.m.w.mu.Unlock()
		if dead {
			return
		}
		if stopped != nil {
			select {
			case <-stopped:
				continue
			case <-s.m.w.ctx.Done():
				return
			}
		}
		if sleep(s.m.w.ctx, wait) != nil {
			return
		}
	}
}

// killAfter kills the server after wait, which simulates the time until its last process has no more effect. For
// fencing, that time is less than lease.Margin.
func (s *sentinel) killAfter(p *proc, wait time.Duration) {
	if sleep(p.ctx, wait) != nil {
		return
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	if p.awaitInKernel(p.ctx, always) == nil {
		p.kill("fenced at the end of the lease")
	}
}

// quit performs an immediate shutdown. It takes a moment, during which backends may keep running.
func (p *proc) quit(why string) {
	if p.w.chance(p.w.ignoreQuitRate) {
		p.w.logf("%s: PostgreSQL ignored SIGQUIT: %s", p.m.name, why)
		return
	}
	if sleep(p.ctx, p.w.randDuration(5*time.Millisecond, 300*time.Millisecond)) != nil {
		return
	}
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	if p.await(p.ctx, p.isPostmasterWorking) == nil {
		p.kill(why)
	}
}

// die terminates the sentinel. PostgreSQL receives SIGQUIT as its parent-death signal. The mutex is held.
func (s *sentinel) die() {
	if s.dead {
		return
	}
	s.dead = true
	s.thaw()
	if p := s.m.server.proc; p != nil && p.parent == s && !p.startedManually {
		s.m.w.background.Go(func() { p.quit("its sentinel died") })
	}
	notify(s.events)
}

func (s *sentinel) freeze() {
	if s.frozen == nil && !s.dead {
		s.frozen = make(chan struct{})
	}
}

func (s *sentinel) thaw() {
	if s.frozen != nil {
		close(s.frozen)
		s.frozen = nil
	}
}

// sentinelClient is the agent's connection to the current sentinel of its machine.
type sentinelClient struct {
	m *machine
	g *gate
}

var _ agent.Sentinel = sentinelClient{}

// call waits until the sentinel responds, and runs f with the mutex held.
func (c sentinelClient) call(ctx context.Context, f func(s *sentinel) error) error {
	c.g.pass()
	defer c.g.pass()
	if err := sleep(ctx, time.Millisecond); err != nil {
		return err
	}
	for {
		c.m.w.mu.Lock()
		s := c.m.sentinel
		switch {
		case s == nil || s.dead:
			c.m.w.mu.Unlock()
			return agent.ErrSentinelGone
		case s.frozen == nil:
			err := f(s)
			c.m.w.mu.Unlock()
			return err
		}
		thawed := s.frozen
		c.m.w.mu.Unlock()
		select {
		case <-thawed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (c sentinelClient) Instance() string {
	c.g.pass()
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	return c.m.sentinel.instance
}

func (c sentinelClient) Ping(ctx context.Context) (st decide.Sentinel, err error) {
	err = c.call(ctx, func(s *sentinel) error {
		st = decide.Sentinel{Connected: true, Exit: fsm.Quote(s.exit), InMaintenance: s.fencingSuspended}
		if p := c.m.server.proc; p != nil && p.parent == s {
			st.Postmaster, st.ChildrenRemain, st.Primary, st.Epoch = p.pid, p.dead, !p.epoch.IsZero(), p.epoch
		}
		return nil
	})
	return st, err
}

func (c sentinelClient) RememberedDeadline() (fsm.Epoch, lease.Stamp, bool) {
	c.g.pass()
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	s := c.m.sentinel
	until, ok := s.deadlines[s.newest]
	return s.newest, until, ok
}

func (c sentinelClient) Start(ctx context.Context) error {
	return c.call(ctx, func(s *sentinel) error {
		switch {
		case c.m.server.proc != nil:
			return errors.New("PostgreSQL is already running")
		case c.m.server.dir == nil || c.m.server.unfinished != "":
			return errors.New("no data directory that may be started")
		}
		c.m.server.cloneInterrupted = false
		c.m.server.start(s)
		return nil
	})
}

func (c sentinelClient) Stop(ctx context.Context, immediate bool) error {
	var p *proc
	err := c.call(ctx, func(s *sentinel) error {
		p = c.m.server.proc
		if p == nil || p.parent != s {
			p = nil
			return nil
		}
		if immediate && p.suspendedByAgent {
			p.kill("killed while it was suspended")
		} else if immediate && !p.dead {
			c.m.w.background.Go(func() { p.quit("immediate shutdown") })
			c.m.w.background.Go(func() { s.killIfStillRunning(p, immediateStopLimit) })
		} else {
			p.startFastShutdown()
		}
		return nil
	})
	if err != nil || p == nil {
		return err
	}
	select {
	case <-p.gone:
	case <-ctx.Done():
		err = ctx.Err()
	}
	c.g.pass()
	return err
}

func (c sentinelClient) Promote(ctx context.Context, e fsm.Epoch) error {
	return c.call(ctx, func(s *sentinel) error {
		p := c.m.server.proc
		switch {
		case p == nil || p.dead || p.parent != s || !p.ready:
			return errors.New("PostgreSQL is not running")
		case p.epoch == e:
			return nil
		case !p.epoch.IsZero():
			return errors.New("the server is primary under another epoch")
		case s.refusedEpochs[e]:
			return fmt.Errorf("%w: epoch %s was refused earlier", agent.ErrEpochRefused, e)
		case c.m.w.rng.Float64() < c.m.w.promotionRefusalRate:
			c.m.w.recordFaultLocked("%s: refuses to promote under epoch %s", c.m.name, e)
			return agent.ErrIneligible
		case s.timeLeft(e) <= 0:
			return fmt.Errorf("no valid deadline for epoch %s", e)
		}
		s.promoted = e
		p.promote(e)
		return nil
	})
}

func (c sentinelClient) RefuseEpoch(ctx context.Context, e fsm.Epoch) error {
	return c.call(ctx, func(s *sentinel) error {
		if p := c.m.server.proc; p != nil && p.epoch == e {
			return fmt.Errorf("epoch %s is promoted already", e)
		}
		s.refusedEpochs[e] = true
		return nil
	})
}

// adoptionGrace is how long the real sentinel lets an adopted primary run without a deadline.
const adoptionGrace = 2 * time.Second

// Adopt supervises a server that an operator started. Outside maintenance mode the sentinel runs only one primary per
// epoch, so it stops a second one after adoptionGrace.
func (c sentinelClient) Adopt(ctx context.Context, _ fsm.Epoch) error {
	return c.call(ctx, func(s *sentinel) error {
		p := c.m.server.proc
		if p == nil || p.dead {
			return errors.New("nothing to adopt")
		}
		p.parent = s
		if epoch := p.s.primaryEpoch; !epoch.IsZero() && !s.fencingSuspended {
			if !s.promoted.Less(epoch) {
				s.m.w.background.Go(func() { s.killAfter(p, adoptionGrace) })
			}
			s.promoted = epoch
		}
		return nil
	})
}

func (c sentinelClient) SuspendFencing(ctx context.Context) error {
	return c.call(ctx, func(s *sentinel) error {
		s.fencingSuspended = true
		return nil
	})
}

func (c sentinelClient) ResumeFencing(ctx context.Context, e fsm.Epoch, until lease.Stamp) error {
	return c.call(ctx, func(s *sentinel) error {
		if run := s.beforeResume; run != nil {
			s.beforeResume = nil
			run()
		}
		if s.m.w.isRemoved(ruleResumeDeadline) {
			until = until.Add(time.Hour)
		}
		if !e.IsZero() {
			s.deadlines[e], s.newest = until, e
			if p := s.m.server.proc; s.fencingSuspended && p != nil && p.parent == s && p.primary {
				s.promoted = e
			}
		}
		s.fencingSuspended = false
		return nil
	})
}

// Replace starts a new sentinel, and leaves a manually started server running.
func (c sentinelClient) Replace(ctx context.Context) error {
	c.g.pass()
	defer c.g.pass()
	if err := sleep(ctx, c.m.w.randDuration(time.Millisecond, 20*time.Millisecond)); err != nil {
		return err
	}
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	c.m.sentinel = newSentinel(c.m)
	return nil
}

func (c sentinelClient) SetDeadline(ctx context.Context, e fsm.Epoch, until lease.Stamp) error {
	until = c.m.w.mutateDeadline(until)
	return c.call(ctx, func(s *sentinel) error {
		old, ok := s.deadlines[e]
		switch {
		case e.Less(s.newest), ok && (until.Raw < old.Raw || until.Boot < old.Boot):
			return nil // The sentinel already has a later deadline.
		}
		s.deadlines[e], s.newest = until, e
		return nil
	})
}

func (c sentinelClient) Events() <-chan struct{} {
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	return c.m.sentinel.events
}

// KillAndReplace kills the server without the sentinel's help, and starts a new sentinel.
func (c sentinelClient) KillAndReplace(ctx context.Context) error {
	c.g.pass()
	defer c.g.pass()
	if err := sleep(ctx, c.m.w.randDuration(time.Millisecond, 20*time.Millisecond)); err != nil {
		return err
	}
	c.g.pass()
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	c.m.sentinel.die()
	if p := c.m.server.proc; p != nil {
		p.kill("killed without its sentinel")
		if c.m.server.proc != nil {
			return errors.New("processes are left")
		}
	}
	c.m.sentinel = newSentinel(c.m)
	c.m.w.logfLocked("%s: started new sentinel %s", c.m.name, c.m.sentinel.instance)
	return nil
}

func (c sentinelClient) IsPostmasterFrozen() bool {
	c.m.w.mu.Lock()
	defer c.m.w.mu.Unlock()
	p := c.m.server.proc
	return p != nil && !p.dead && (p.suspended || p.suspendedByAgent)
}
