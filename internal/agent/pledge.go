package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm/decide"
)

// Pledge handles the request of a primary that cannot reach a Raft leader (failsafe mode). A nil result is this node's
// promise not to become primary for the requested time. The promise is on disk before Pledge returns.
func (a *Agent) Pledge(ctx context.Context, r decide.PledgeRequest) error {
	received := a.clock()
	if err := a.checkMayPledge(ctx, r); err != nil {
		return err
	}
	defer a.changes.Notify()
	if err := a.pledge.give(received, r.Length, a.store); err != nil {
		return err
	}
	// The second check sees a promotion that was ordered before the pledge. A later promotion sees the pledge.
	return a.checkMayPledge(ctx, r)
}

func (a *Agent) checkMayPledge(ctx context.Context, r decide.PledgeRequest) error {
	local, err := a.store.Local()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, decide.SentinelSilence)
	defer cancel()
	status, err := a.sentinel.Ping(ctx)
	if err != nil {
		status = decide.Sentinel{}
	}
	decision := decide.MayPledge(decide.PledgeView{
		Self: a.self, State: a.control.State(), SinceLeaderContact: a.control.SinceLeaderContact(), Local: local,
		Sentinel: status, Promoting: a.pledge.isPromoting(), Request: r,
	})
	if !decision.Action {
		return errors.New(decision.Reason.String())
	}
	return nil
}

// pledgeGuard tracks this node's pledge, which is a promise to a primary in failsafe mode that this node will not
// become primary for a time. No promotion begins while a pledge is in force, and no pledge is given during a promotion.
type pledgeGuard struct {
	// storeLock is held while the store is accessed, and guards stored. It is acquired before mu. It is a channel so
	// that waiting for it counts as blocked under testing/synctest.
	storeLock chan struct{}
	stored    time.Duration // the length of the pledge in the store

	mu         sync.Mutex
	pledge     lease.Pledge
	isLoaded   bool // The pledge that an earlier process stored has been loaded.
	promotions int  // the number of promotions in progress
}

func newPledgeGuard() *pledgeGuard { return &pledgeGuard{storeLock: make(chan struct{}, 1)} }

// pledgeStore keeps the node's promise not to become primary across restarts of the agent.
type pledgeStore interface {
	LocalReader
	SetPledge(length time.Duration) error
}

// syncWithStore loads this node's promise not to become primary, if an earlier agent process stored one. The elapsed
// time is unknown, so the promise runs for its full length from now. syncWithStore also deletes a stored promise that
// has expired. It returns true if the store is known to contain no promise.
func (g *pledgeGuard) syncWithStore(clock lease.Clock, store pledgeStore) (isEmpty bool) {
	g.storeLock <- struct{}{}
	defer func() { <-g.storeLock }()
	if !g.isLoaded { // This read needs no mu, because the only writer also holds storeLock.
		local, err := store.Local()
		if err != nil {
			return false // The node counts as pledged until the store can be read. The main loop logs the error.
		}
		g.stored = local.Pledge
		g.load(clock(), local.Pledge)
	}
	if g.stored > 0 && g.timeLeft(clock()) <= 0 && store.SetPledge(0) == nil {
		g.stored = 0
	}
	return g.stored == 0
}

func (g *pledgeGuard) load(now lease.Stamp, length time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isLoaded = true
	if length > 0 {
		g.pledge.Give(now, length)
	}
}

// give records, in memory and on disk, a promise not to become primary for the given length of time. After a restart,
// the agent counts the full length again.
func (g *pledgeGuard) give(receivedAt lease.Stamp, length time.Duration, store pledgeStore) error {
	g.storeLock <- struct{}{}
	defer func() { <-g.storeLock }()
	if err := g.giveInMemory(receivedAt, length); err != nil {
		return err
	}
	if g.stored < length {
		if err := store.SetPledge(length); err != nil {
			return fmt.Errorf("could not record that this node must remain a standby while the primary is in "+
				"failsafe mode: %w", err)
		}
		g.stored = length
	}
	return nil
}

func (g *pledgeGuard) giveInMemory(received lease.Stamp, length time.Duration) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case !g.isLoaded:
		return errors.New("its agent has only just started")
	case g.promotions > 0:
		return errors.New("it is being promoted")
	}
	g.pledge.Give(received, length)
	return nil
}

// beginPromotion returns errRetry while this node's promise not to become primary is in force. Otherwise it blocks new
// promises until endPromotion is called.
func (g *pledgeGuard) beginPromotion(now lease.Stamp) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.timeLeftLocked(now) > 0 {
		return errRetry
	}
	g.promotions++
	return nil
}

func (g *pledgeGuard) endPromotion() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.promotions--
}

func (g *pledgeGuard) isPromoting() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.promotions > 0
}

// timeLeft returns for how long this node's promise not to become primary is still in force.
func (g *pledgeGuard) timeLeft(now lease.Stamp) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.timeLeftLocked(now)
}

func (g *pledgeGuard) timeLeftLocked(now lease.Stamp) time.Duration {
	if !g.isLoaded {
		return decide.MaxPledge
	}
	return g.pledge.Left(now)
}
