package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// ErrIneligible means that this host must not have a primary: a required watchdog is missing.
var ErrIneligible = errors.New("this host must not have a primary")

// ErrEpochRefused means that the sentinel will never promote under this epoch (any more): an agent before this one made it refuse.
var ErrEpochRefused = errors.New("this epoch is used up")

// unfitFor is how long a node whose promotion was refused leaves the lease to others; when none takes it, it tries again.
const unfitFor = 30 * time.Second

// unfitBox remembers why the last promotion was refused.
type unfitBox struct {
	mu    sync.Mutex
	why   string
	until time.Time
}

func (b *unfitBox) set(why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.why, b.until = why, time.Now().Add(unfitFor)
}

func (b *unfitBox) get() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Now().After(b.until) {
		return ""
	}
	return b.why
}

// unfitNow says why this node must not become primary now, or "".
func (a *Agent) unfitNow() string {
	if why := a.sentinel.get().Unfit; why != "" {
		return why
	}
	return a.unfit.get()
}

// giveBack returns a lease that nothing was promoted under: another node may be luckier. The sentinel is made to refuse the epoch first, so that
// no later agent with an older copy of the state can promote under it.
func (a *Agent) giveBack(ctx context.Context, r Topology, e fsm.Epoch, why error) error {
	if ctx.Err() != nil {
		return why
	}
	if err := a.cfg.Sentinel.RefuseEpoch(ctx, e); err != nil {
		return fmt.Errorf("%w; renounce epoch %s: %w", why, e, err)
	}
	if !errors.Is(why, ErrEpochRefused) { // the next epoch may be this node's
		a.unfit.set(why.Error())
	}
	if err := a.release(ctx, r, e, why.Error()); err != nil {
		return fmt.Errorf("%w; %w", why, err)
	}
	a.cfg.Log.Error("lease released so that another node can take it", "epoch", e.String(), "error", why)
	return errNotYet
}

// strayed gives a lease back, unless replay has come to what it was granted for after all: a look may come just before its last step.
func (a *Agent) strayed(ctx context.Context, r Topology, x decide.GiveBack) error {
	end, err := a.cfg.Postgres.FindWALEnd(ctx)
	if err != nil {
		return fmt.Errorf("find where replay ended: %w", err)
	}
	tl, at := end.Timeline, end.LSN
	local, err := a.cfg.Postgres.Local()
	if err != nil {
		return err
	}
	if at >= x.Stood && local.LineageOf(tl) == x.From {
		return errNotYet
	}
	return a.giveBack(ctx, r, x.Epoch, fmt.Errorf("its WAL was to reach %s, and replay ended at %s on timeline %d: damaged WAL, or another branch in the WAL archive", x.Stood, at, tl))
}
