package site

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

// Member is a node's part in a cluster with a standby site. Arbiters have one too.
type Member struct {
	Env     *env.Env
	Standby *Standby // Standby is nil on an arbiter.

	founding sync.Mutex // This node is carrying out a site failover.
	restart  poll.Signal

	// mu serializes changes of the record with the release of WAL, so that a promise freezes the standby's position.
	mu     sync.Mutex
	record atomic.Pointer[statedir.SiteRecord]
}

// ErrRestart means that the agent must execute itself again, in order to enter a newer incarnation.
var ErrRestart = errors.New("this node enters a newer incarnation of the cluster")

// EnterIncarnation completes a change of incarnation that the previous agent has recorded. It must run before Raft is
// opened, and can be repeated after a crash.
func EnterIncarnation(cfg config.Config) error {
	dir := statedir.Dir(cfg.StateDir)
	record, err := dir.LoadSiteRecord()
	if err != nil || record.Enters == 0 {
		return err
	}
	id, err := dir.Load()
	if err != nil || record.Enters <= id.Incarnation {
		return err
	}
	if record.Failover.Incarnation == record.Enters {
		_, err = consensus.Recover(cfg.RaftDir, id.NodeID)
	} else {
		err = consensus.SetAsideIncarnation(cfg.RaftDir, id.Incarnation)
	}
	if err != nil {
		return err
	}
	id.Incarnation = record.Enters
	return dir.Save(id)
}

// Open returns the Member of a node.
func Open(e *env.Env) (*Member, error) {
	record, err := e.Dir.LoadSiteRecord()
	m := &Member{Env: e, restart: poll.NewSignal()}
	m.record.Store(&record)
	return m, err
}

// FoundedBy returns the site failover with which this node has founded its present incarnation, or the zero value.
func (m *Member) FoundedBy() fsm.SiteFailover {
	if failover := m.record.Load().Failover; failover.Incarnation == m.Env.Self.Incarnation {
		return failover
	}
	return fsm.SiteFailover{}
}

// HandleCalls registers the handlers of the package's RPCs.
func (m *Member) HandleCalls() {
	r := m.Env.Router
	greetCall.Handle(r, rpc.NoRequest(func(context.Context) (greeting, error) {
		return greeting{Index: m.state().Index, Promise: m.record.Load().Promise}, nil
	}))
	promiseCall.Handle(r, rpc.NoAnswer(m.promise))
	if m.Standby == nil {
		return
	}
	ListHooks.Handle(r, rpc.NoRequest(func(context.Context) (keys []string, _ error) {
		for _, hook := range m.Env.Config.Hooks.Commands() {
			keys = append(keys, hook.Key)
		}
		return keys, nil
	}))
	HasSubscriptions.Handle(r, rpc.NoRequest(func(ctx context.Context) (bool, error) {
		return m.Standby.PG.Server.HasEnabledSubscriptions(ctx)
	}))
	Failover.Handle(r, m.failOver)
	AbortFailover.Handle(r, rpc.NoAnswer(m.abort))
	inspectCall.Handle(r, rpc.NoRequest(func(ctx context.Context) (fsm.StoredWAL, error) {
		var stored fsm.StoredWAL
		err := runUnlessStalled(ctx, m.Standby.PG.WAL.CountAccesses, func(ctx context.Context) (err error) {
			stored, _, err = m.Standby.inspect(ctx, m.group())
			return err
		})
		if err != nil {
			return fsm.StoredWAL{}, err
		}
		stored.LastCommit = m.Standby.observe(ctx).Replayed
		return stored, nil
	}))
	archiveCall.Handle(r, func(ctx context.Context, from fsm.WALPosition) (archiveExcess, error) {
		return m.Standby.findArchiveExcess(ctx, m.state(), from)
	})
	TestLink.Handle(r, rpc.NoRequest(func(ctx context.Context) (bool, error) {
		return m.Standby.isLinkTooSlow(ctx, m.state(), m.group())
	}))
	releaseCall.Handle(r, rpc.NoAnswer(func(ctx context.Context, end fsm.LSN) error {
		return runUnlessStalled(ctx, m.Standby.PG.WAL.CountAccesses, func(ctx context.Context) error {
			m.mu.Lock()
			defer m.mu.Unlock()
			if !m.isPromised() {
				return rpc.Refusef("the site failover was withdrawn")
			}
			return m.Standby.releaseExactly(ctx, m.group(), end)
		})
	}))
}

// runUnlessStalled runs work for as long as it advances. Work on a disk that hangs cannot be cancelled, so it may still
// be running after an error.
func runUnlessStalled(ctx context.Context, readProgress func() int64, work func(context.Context) error) error {
	return poll.WhileAdvancing(ctx, stepTimeout, readProgress, func(ctx context.Context) error {
		result := make(chan error, 1)
		go func() { result <- work(ctx) }()
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// state returns the newest known state. After a restart without a Raft leader, the applied state is old or empty.
func (m *Member) state() *fsm.State { return m.Env.Consensus.NewestState() }

func (m *Member) group() fsm.Group { return m.state().Groups[m.Env.Group()].UpToLastPromotion() }

func (m *Member) isPromised() bool { return m.record.Load().Promise.BindsIn(m.Env.Self.Incarnation) }

// updateRecord durably applies a change, unless the node is already about to enter a newer incarnation.
func (m *Member) updateRecord(change func(*statedir.SiteRecord) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	record := *m.record.Load()
	if record.Enters > m.Env.Self.Incarnation {
		return rpc.Refusef("a site failover has already taken effect:\nHINT: see 'matriarch site status'")
	}
	if err := change(&record); err != nil {
		return err
	}
	if err := m.Env.Dir.SaveSiteRecord(record); err != nil {
		return err
	}
	m.record.Store(&record)
	if record.Enters > m.Env.Self.Incarnation {
		m.restart.Notify()
	}
	return nil
}

// promise stores the node's consent to a site failover. A request without a founder withdraws that consent.
func (m *Member) promise(_ context.Context, next decide.SitePromise) error {
	return m.updateRecord(func(r *statedir.SiteRecord) error {
		if next.Founder == "" && next.Incarnation < r.Promise.Incarnation {
			return nil // A newer promise has already replaced that one.
		}
		withdraws := next.Founder == "" && next.Incarnation == r.Promise.Incarnation
		if !withdraws && (m.checkAtStandbySite() != nil || !r.Promise.Allows(next, m.Env.Self.Incarnation)) {
			return rpc.Refusef("it takes part in another site failover; if that was interrupted, run " +
				"'matriarch site failover --abort'")
		}
		r.Promise = next
		return nil
	})
}

// FollowIncarnation makes a node of the standby site enter a newer incarnation, and reports whether it does. A node of
// the active site may have commits that the newer incarnation has lost, so it waits for an operator. The method does
// not block.
func (m *Member) FollowIncarnation(incarnation uint64) bool {
	if m.checkAtStandbySite() != nil {
		return false
	}
	go func() { // After a failure, the next handshake repeats the attempt.
		err := m.updateRecord(func(r *statedir.SiteRecord) error {
			r.Enters = incarnation
			return nil
		})
		if m.record.Load().Enters <= m.Env.Self.Incarnation {
			m.Env.Log.Error("could not enter the newer incarnation of the cluster", "error", err)
		}
	}()
	return true
}

// AwaitRestart returns ErrRestart once the node has recorded that it enters a newer incarnation.
func (m *Member) AwaitRestart(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-m.restart:
		return ErrRestart
	}
}

// AddToReport adds the node's promise and its spooled WAL to a report, whose conditions must not be shared.
func (m *Member) AddToReport(r fsm.Report) fsm.Report {
	if m.isPromised() {
		r.Conditions.Add(fsm.SitePromised.With())
	}
	if m.Standby != nil {
		r.Stored = *cmp.Or(m.Standby.stored.Load(), &fsm.StoredWAL{})
	}
	return r
}

// MaintainSites submits the Raft leader's commands about the sites whenever this node leads, until ctx ends.
func (m *Member) MaintainSites(ctx context.Context) error {
	return m.Env.Changes.Run(ctx, func() time.Duration {
		lead, s := m.Env.Leading.Load(), m.Env.State()
		if sites := s.Cluster.Sites; lead == nil || !sites.Unconfirmed && len(sites.Pending)+len(sites.Hold.Ends) == 0 {
			return poll.UntilNotified
		}
		live := map[fsm.NodeID]fsm.Report{}
		for id := range s.Nodes {
			if k, isKnown := lead.LastKeepalive(id); isKnown && time.Since(k.At) < decide.AliveWithin {
				live[id] = k.Report
			}
		}
		for _, c := range decide.MaintainSites(s, live, time.Now()) {
			_, _ = lead.Submit(ctx, c) // After a failure, the next pass decides again.
		}
		poll.Tick(ctx, time.Second) // The keepalives change, and so may the state through these commands.
		return 0
	})
}

// SpoolWAL fetches the WAL of a held standby, and releases it up to the cluster's hold point, until ctx ends.
func (m *Member) SpoolWAL(ctx context.Context) error {
	return m.Env.Changes.Run(ctx, func() time.Duration {
		s := m.state()
		m.mu.Lock()
		missing, err := m.Standby.advance(ctx, s, m.Env.Self.NodeID, m.isPromised())
		m.mu.Unlock()
		err = cmp.Or(err, m.Standby.fetch(ctx, s, m.group(), missing))
		m.Env.Jobs.Record(fsm.JobSpool, err)
		switch n, isMember := s.Nodes[m.Env.Self.NodeID]; {
		case err == nil && len(missing) > 0:
			return 0
		case err == nil && isMember && !s.IsHeld(n) && !s.IsPassive(n):
			return poll.UntilNotified
		}
		return poll.UntilMultiple(time.Second)
	})
}
