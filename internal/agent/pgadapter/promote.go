package pgadapter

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
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
)

// Promoter performs the steps before and after the sentinel promotes the local server. It implements agent.Promoter.
type Promoter struct {
	server
	slots *SlotManager
}

const (
	// walPinDuration covers a usual promotion and the return of the clients.
	walPinDuration = 3 * time.Second
	// walPinReserve is the free space, in bytes, for the WAL that is written while pinned segments occupy their blocks.
	walPinReserve = 2 << 30
	// repliesAfterReload is how many replies prove that a walsender has reloaded. See haveSendersReloaded.
	repliesAfterReload = 2
)

// PreparePromotion prepares this standby for its promotion. It drops the logical slots that were not completely
// synchronized from the primary, because their consumers would miss changes. If this server was itself the primary and
// was shut down cleanly, PreparePromotion also restores the contents of its unlogged tables, which recovery would
// reset. It terminates the sessions that read from Citus secondaries, because they could never write.
func (p *Promoter) PreparePromotion(ctx context.Context, t agent.Topology) error {
	go func() { // Listing a large pg_wal must not delay the promotion.
		release := p.pg.WAL.PinRecycledSegments(walPinReserve)
		time.AfterFunc(walPinDuration, release)
	}()
	if err := p.slots.dropIncompleteSlotCopies(ctx, t); err != nil {
		return fmt.Errorf("incomplete copies of logical replication slots were not dropped: %w", err)
	}
	if err := p.pg.Applier.TerminateSecondaryReaders(ctx); err != nil { // The other clients still need a primary.
		p.pg.Host.Log.Warn("existing sessions may be unable to write after the promotion", "error", err)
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
			return 0, 0, 0, message.Errorf("PostgreSQL exited during the promotion:" +
				"\nHINT: see PostgreSQL's log with 'matriarch logs'")
		}
		if !poll.Sleep(ctx, 2*time.Millisecond) {
			return 0, 0, 0, fmt.Errorf("promotion has not finished: PostgreSQL is still replaying WAL at LSN %s: %w",
				o.ReplayLSN, ctx.Err())
		}
	}
}

// PassSyncBarrier waits until a change of synchronous_standby_names is fully in effect. It works in two steps.
//
// First, it waits until no walsender can acknowledge commits under the old value. That is certain once each walsender
// has exited, was started after the reload, or has processed two replies from its standby since the reload. Second, it
// reads the current WAL position, and waits until the required number of synchronous standbys have flushed the WAL up
// to that position.
//
// While clients wait for a new primary, a standby outside the new set gets only agent.SilentSenderLimit to reply.
// Its walsender is then terminated.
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
		if mayReleaseCommits(t, s) {
			lastReply[s.PID] = s.ReplyTime
		}
	}
	var target fsm.LSN
	var asked time.Time // when the primary had flushed the WAL that the standbys must reply to
	isReloaded := len(lastReply) == 0
	for round := 1; ; round++ {
		if target == 0 {
			lsn, err := p.pg.Server.MarkWAL(ctx) // New WAL makes the standbys reply. An idle one replies once a second.
			if err != nil {
				return err
			}
			if isReloaded {
				target = lsn
			}
		}
		if round <= repliesAfterReload { // The time that the primary's own disk takes is not a standby's silence.
			asked = time.Now()
		}
		o, err = p.observeReachable(ctx)
		if err != nil {
			return err
		}
		if o.SyncNames != syncNames(t, c) {
			return fmt.Errorf("synchronous_standby_names is %q, expected %q", o.SyncNames, syncNames(t, c))
		}
		isReloaded = isReloaded || haveSendersReloaded(o.Senders, lastReply, replies)
		if !isReloaded && !t.Group.IsOpen() && time.Since(asked) > agent.SilentSenderLimit {
			silent := listSilentSenders(t, c.Sync.S, o, lastReply, replies)
			if err := p.pg.Host.Postmaster.TerminateWALSendersByPID(ctx, silent); err != nil {
				return err
			}
		}
		if target != 0 && countFlushed(t, c.Sync.S, o, target) >= c.Sync.K {
			return nil
		}
		if !poll.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// mayReleaseCommits reports whether a walsender could wake backends that wait for a synchronous standby, under either
// the old or the new synchronous_standby_names. This is the case if the cluster state lists the walsender's standby as
// synchronous. It is also the case if sync_state is not "async", which covers a server that still runs with its
// configuration from before Matriarch. The result is false for base backups, pg_receivewal and subscribers. The caller
// must not wait for those clients, because they may never reply.
func mayReleaseCommits(t agent.Topology, s pgmanager.Sender) bool {
	return s.SyncState != "async" || slices.ContainsFunc(t.Group.Sync.Sets, func(p fsm.SyncSet) bool {
		return slices.ContainsFunc(p.S, func(id fsm.NodeID) bool {
			return strings.EqualFold(s.AppName, pgformat.AppName(t.ResolveNode(id), t.Group.Epoch))
		})
	})
}

// haveSendersReloaded reports whether every walsender in lastReply has reloaded the configuration or has exited. A
// walsender checks for SIGHUP in each iteration of its loop, so it has reloaded once it has processed two replies from
// its standby. Both maps are keyed by PID: lastReply holds the time of the last reply, and replies holds the number of
// replies so far. The function updates both maps.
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
		ok = ok && replies[s.PID] >= repliesAfterReload
	}
	return ok
}

// listSilentSenders returns the PIDs of the walsenders for which haveSendersReloaded still waits, except those that
// stream to the needed standbys. A walsender that has not begun to stream may be left from a broken connection.
func listSilentSenders(
	t agent.Topology, needed []fsm.NodeID, o pgmanager.Observation, lastReply map[int]time.Time, replies map[int]int,
) (pids []int) {
	for pid := range lastReply {
		isNeeded := slices.ContainsFunc(needed, func(id fsm.NodeID) bool {
			s, ok := findSender(t.ResolveNode(id), t.Group.Epoch, o)
			return ok && s.PID == pid
		})
		if replies[pid] < repliesAfterReload && !isNeeded {
			pids = append(pids, pid)
		}
	}
	return pids
}

// countFlushed returns how many of the standbys have flushed the WAL up to target.
func countFlushed(t agent.Topology, standbys []fsm.NodeID, o pgmanager.Observation, target fsm.LSN) (n int) {
	for _, id := range standbys {
		s, ok := findSender(t.ResolveNode(id), t.Group.Epoch, o)
		if ok && s.State == "streaming" && s.FlushLSN >= target {
			n++
		}
	}
	return n
}

// MakeFirstCommit commits a first transaction on the newly promoted primary of epoch e, and waits until the synchronous
// standbys have acknowledged the commit. The caller must have passed PassSyncBarrier.
//
// A server that cannot assign transaction IDs makes no commit. It must open nevertheless, to serve reads and to be
// vacuumed. That is safe, because the barrier has shown that the standbys have every commit that the server can show.
func (p *Promoter) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	err := p.pg.Server.FirstCommit(ctx, e)
	if errors.Is(err, pgmanager.ErrNoTransactionIDs) {
		p.log.Warn("opening the primary without a first commit: see 'matriarch runbook wraparound'", "reason", err)
		return nil
	}
	return err
}

// EnsureRolesAndDatabases creates Matriarch's database roles, and the databases that the topology t lists. It skips the
// roles and databases that already exist. The Raft leader creates the databases of Citus workers, because they need the
// coordinator's encoding and locale.
func (p *Promoter) EnsureRolesAndDatabases(ctx context.Context, t agent.Topology) error {
	// The AccessKeeper reports a role that someone else controls.
	if err := p.pg.Roles.Ensure(ctx); err != nil && pgxutil.State(err) != pgformat.ReservedName {
		return err
	}
	if t.Group.ID != 0 && p.pg.Host.Citus {
		return nil
	}
	for _, name := range t.Databases {
		if err := p.pg.Roles.EnsureDatabase(ctx, name); err != nil {
			return err
		}
	}
	return nil
}
