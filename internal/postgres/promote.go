package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgconf"
)

// Promoter performs the steps before and after the sentinel promotes the local server. It implements agent.Promoter.
type Promoter struct {
	server
	slots *SlotManager
}

// PreparePromotion drops the logical slots that were not completely synchronized to this standby. If the server last
// stopped cleanly as a primary, it also restores the contents of the unlogged tables.
func (p *Promoter) PreparePromotion(ctx context.Context, t agent.Topology) error {
	if err := p.slots.dropIncompleteSlotCopies(ctx, t); err != nil {
		return fmt.Errorf("incomplete copies of logical replication slots were not dropped: %w", err)
	}
	return p.pg.Server.ReinstateUnlogged(ctx)
}

// AwaitPromotion waits until the server is out of recovery. It returns the new timeline, its parent timeline and the
// position of the fork.
func (p *Promoter) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	for {
		p.pg.Server.AwaitPromotion(ctx, 100*time.Millisecond)
		o := p.pg.Monitor.Observe(ctx)
		if o.Reachable && !o.InRecovery {
			if err := p.pg.Unlogged.RemovePreservedLinks(); err != nil {
				return 0, 0, 0, err
			}
			return p.pg.Server.PromotionPoint(o)
		}
		if !o.Running {
			return 0, 0, 0, errors.New("PostgreSQL exited during the promotion: see the PostgreSQL log")
		}
		if !poll.Sleep(ctx, 2*time.Millisecond) {
			return 0, 0, 0, fmt.Errorf("promotion has not finished: PostgreSQL is still replaying WAL at LSN %s: %w",
				o.ReplayLSN, ctx.Err())
		}
	}
}

// PassSyncBarrier waits until a change of synchronous_standby_names is fully in effect, in two steps.
//
// First, every walsender that can release waiting commits must use the new value. A walsender qualifies if it has
// exited, has started since the reload, or has processed two standby replies since the reload. Second, enough
// synchronous standbys must have flushed a WAL position that was read after the first step.
func (p *Promoter) PassSyncBarrier(ctx context.Context, t agent.Topology, c decide.Conf) error {
	if c.Sync.K == 0 {
		return nil
	}
	o, err := p.observeReachable(ctx)
	if err != nil {
		return err
	}
	lastReply, replies := map[int]time.Time{}, map[int]int{} // by the walsender's PID
	for _, s := range o.Senders {
		if mayReleaseCommits(t.Group, s) {
			lastReply[s.PID] = s.ReplyTime
		}
	}
	var target fsm.LSN
	isReloaded := len(lastReply) == 0
	for {
		if target == 0 {
			lsn, err := p.pg.Server.MarkWAL(ctx) // New WAL makes the standbys reply. An idle one replies once a second.
			if err != nil {
				return err
			}
			if isReloaded {
				target = lsn
			}
		}
		if o, err = p.observeReachable(ctx); err != nil {
			return err
		}
		if o.SyncNames != syncNames(c) {
			return fmt.Errorf("synchronous_standby_names is %q, expected %q", o.SyncNames, syncNames(c))
		}
		isReloaded = isReloaded || haveSendersReloaded(o.Senders, lastReply, replies)
		if target != 0 && countFlushed(c.Sync.S, t.Group.Epoch, o, target) >= c.Sync.K {
			return nil
		}
		if !poll.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// mayReleaseCommits reports whether a walsender may release waiting commits under an old or a new
// synchronous_standby_names. It may if its standby is in one of the group's synchronous standby sets, or if its
// sync_state is not "async", as on a server that was just adopted. Base backups, pg_receivewal and subscribers release
// no commits, and must be ignored because they may never reply.
func mayReleaseCommits(g fsm.Group, s pgmanager.Sender) bool {
	return s.SyncState != "async" || slices.ContainsFunc(g.Sync.Sets, func(p fsm.SyncSet) bool {
		return slices.ContainsFunc(p.S, func(id fsm.NodeID) bool {
			return strings.EqualFold(s.AppName, pgconf.AppName(id, g.Epoch))
		})
	})
}

// haveSendersReloaded reports whether every tracked walsender has exited or has received two replies from its standby,
// which proves that it has reloaded the configuration. The maps hold each tracked PID's last reply time and reply
// count, and the function updates both.
func haveSendersReloaded(senders []pgmanager.Sender, lastReply map[int]time.Time, replies map[int]int) bool {
	ok := true
	for _, s := range senders {
		before, isTracked := lastReply[s.PID]
		if !isTracked {
			continue
		}
		if !s.ReplyTime.Equal(before) {
			lastReply[s.PID] = s.ReplyTime
			replies[s.PID]++
		}
		ok = ok && replies[s.PID] >= 2
	}
	return ok
}

// countFlushed returns how many of the standbys have flushed the WAL up to target.
func countFlushed(standbys []fsm.NodeID, e fsm.Epoch, o pgmanager.Observation, target fsm.LSN) (n int) {
	for _, id := range standbys {
		if s, ok := findSender(id, e, o); ok && s.FlushLSN >= target {
			n++
		}
	}
	return n
}

// MakeFirstCommit commits the first transaction of epoch e, and waits for the synchronous standbys to confirm it.
func (p *Promoter) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	_, err := p.pg.Server.FirstCommit(ctx, e)
	return err
}

// EnsureRolesAndDatabases creates Matriarch's roles and the databases in t, unless they exist.
func (p *Promoter) EnsureRolesAndDatabases(ctx context.Context, t agent.Topology) error {
	if err := p.pg.Roles.Ensure(ctx); err != nil {
		return err
	}
	for _, name := range t.Databases {
		if err := p.pg.Roles.EnsureDatabase(ctx, name); err != nil {
			return err
		}
	}
	return nil
}
