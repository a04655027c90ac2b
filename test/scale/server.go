package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// world holds the simulated servers of one group. A standby streams from the upstream in its configuration.
type world struct {
	mu      sync.Mutex
	servers map[fsm.NodeID]*server
}

// server simulates PostgreSQL and its sentinel, and completes every operation immediately. It implements the agent's
// interfaces, and is guarded by world.mu.
type server struct {
	w        *world
	id       fsm.NodeID
	dead     bool // the host is off
	up       bool
	primary  bool
	epoch    fsm.Epoch // the epoch of the promotion
	systemID string
	tl       fsm.Timeline
	parent   fsm.Timeline
	fork     fsm.LSN
	lsn      fsm.LSN
	conf     decide.Conf
	promise  fsm.Epoch
	lineage  map[fsm.Timeline]fsm.Epoch
	events   chan struct{}
}

var _ agent.Sentinel = sentinel{}

func (w *world) add(id fsm.NodeID) *server {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := &server{w: w, id: id, lineage: map[fsm.Timeline]fsm.Epoch{}, events: make(chan struct{}, 1)}
	w.servers[id] = s
	return s
}

// probe returns the result of a standby's probe of its primary.
func (w *world) probe(primary fsm.NodeID) decide.Probe {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s := w.servers[primary]; s != nil && s.up {
		return decide.Probe{Finding: fsm.ReasonPortAnswers.With()}
	}
	return decide.Probe{Dead: true, Finding: fsm.ReasonPortTimeout.With(0)}
}

func (s *server) powerOff() {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.dead, s.up, s.primary = true, false, false
}

// source is the server that this standby streams from, or nil. The mutex is held.
func (s *server) source() *server {
	up := s.w.servers[s.conf.Upstream]
	if s.up && !s.primary && up != nil && up.up && up.primary && up.epoch == s.conf.Epoch {
		return up
	}
	return nil
}

var errDown = errors.New("the server is not running")

func (s *server) Observe(_ context.Context, r agent.Topology) agent.Observation {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if !s.up {
		return agent.Observation{PG: decide.Postgres{UnreachableReason: errDown.Error()}, Conf: s.conf}
	}
	up := s.source()
	if up != nil {
		s.tl, s.lsn = up.tl, up.lsn
	}
	o := agent.Observation{
		PG: decide.Postgres{
			Reachable: true, InRecovery: !s.primary, Timeline: s.tl, LSN: s.lsn,
			ReplayComplete: up == nil, Streaming: up != nil,
		},
		Conf: s.conf, ReceiveLSN: s.lsn, Version: 150000,
	}
	if !s.primary {
		return o
	}
	o.PG.Senders = s.senders(r)
	return o
}

func (s *server) senders(r agent.Topology) (out []decide.Sender) {
	for _, n := range r.Members {
		if n.ID != r.Self {
			o := s.w.servers[n.ID]
			out = append(out, decide.Sender{Node: n.ID, Streaming: o != nil && o.source() == s})
		}
	}
	return out
}

func (s *server) Local() (decide.Local, error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return decide.Local{
		HasData: s.systemID != "", SystemID: s.systemID, Promise: s.promise,
		Lineage: maps.Clone(s.lineage),
	}, nil
}

func (s *server) InitDB(context.Context) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.systemID, s.tl, s.lsn = "sys-"+string(s.id), 1, 1000
	return nil
}

func (s *server) IdentifySystem(context.Context) (string, fsm.Timeline, error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return s.systemID, s.tl, nil
}

func (s *server) Clone(_ context.Context, from agent.RebuildSource, _ agent.CloneOptions) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	up := s.w.servers[from.Node.ID]
	if up == nil || !up.up {
		return errDown
	}
	s.systemID, s.tl, s.lsn, s.lineage = up.systemID, up.tl, up.lsn, maps.Clone(from.Lineage)
	return nil
}

func (s *server) Rewind(ctx context.Context, _ agent.Topology, from agent.RebuildSource, _ fsm.LSN) error {
	return s.Clone(ctx, from, agent.CloneOptions{})
}

func (s *server) Configure(_ context.Context, _ agent.Topology, c decide.Conf) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.conf = c
	return nil
}

func (s *server) PrepareStart(ctx context.Context, r agent.Topology, c decide.Conf) error {
	return s.Configure(ctx, r, c)
}

func (s *server) AppliedConf() decide.Conf {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return s.conf
}

func (s *server) PromiseEpoch(_ context.Context, _ agent.Topology, e fsm.Epoch) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if !s.up {
		return errDown
	}
	s.promise = e
	if s.conf.Upstream != "" && s.conf.Epoch.Less(e) {
		s.conf = s.conf.Detached()
	}
	return nil
}

func (s *server) FindWALEnd(context.Context) (agent.WALEnd, error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	return agent.WALEnd{Timeline: s.tl, LSN: s.lsn}, nil
}

func (s *server) SetLineage(made map[fsm.Timeline]fsm.Epoch) error {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	maps.Copy(s.lineage, made)
	return nil
}

func (s *server) AwaitPromotion(context.Context) (tl, parent fsm.Timeline, fork fsm.LSN, err error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if !s.primary {
		return 0, 0, 0, errDown
	}
	return s.tl, s.parent, s.fork, nil
}

func (s *server) FindTimelineFork(_ context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	if tl != s.tl {
		return 0, 0, fmt.Errorf("no history of timeline %d", tl)
	}
	return s.parent, s.fork, nil
}

// PassSyncBarrier waits until enough standbys stream.
func (s *server) PassSyncBarrier(ctx context.Context, r agent.Topology, c decide.Conf) error {
	for {
		s.w.mu.Lock()
		n := 0
		for _, x := range s.senders(r) {
			if x.Streaming && c.Sync.Has(x.Node) {
				n++
			}
		}
		s.w.mu.Unlock()
		if n >= c.Sync.K {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// The following operations have no effect on a simulated server.
func (*server) CheckCloneSpace(context.Context, fsm.Node, agent.CloneOptions) error { return nil }
func (*server) CopyProgress() (copied, size int64)                                  { return 0, 0 }
func (*server) RepairRoles(context.Context) error                                   { return nil }
func (*server) UnblockReplay(context.Context) error                                 { return nil }
func (*server) TrimWAL(context.Context, fsm.Timeline, fsm.LSN) error                { return nil }
func (*server) InstallRestoredCopy(context.Context, string) error                   { return nil }
func (*server) SetMaintenanceIndex(uint64) error                                    { return nil }
func (*server) SetPledge(time.Duration) error                                       { return nil }
func (*server) ReadShutdownState(context.Context) (fsm.Timeline, fsm.LSN, bool, error) {
	return 0, 0, false, nil
}
func (*server) EndSenders(context.Context) error                        { return nil }
func (*server) EnsureMemberSlots(context.Context, agent.Topology) error { return nil }
func (*server) ReconcileSlots(context.Context, agent.Topology, fsm.Node) ([]fsm.Command, error) {
	return nil, nil
}

func (*server) ListMissingSlots(context.Context, agent.Topology) ([]string, error) { return nil, nil }

func (*server) PreparePromotion(context.Context, agent.Topology) error { return nil }
func (*server) CountWakeups(int) uint64                                { return 0 }
func (*server) ListBackends() []int                                    { return nil }
func (*server) WritesShutdownCheckpoint(context.Context) bool          { return false }

func (*server) ActivateSyncCommit(context.Context) error                      { return nil }
func (*server) MakeFirstCommit(context.Context, fsm.Epoch) error              { return nil }
func (*server) Disks(bool) []fsm.Disk                                         { return nil }
func (*server) EnsureRolesAndDatabases(context.Context, agent.Topology) error { return nil }
func (*server) Probe(_ context.Context, _ bool, connected func()) fsm.HealthCheck {
	connected()
	return fsm.HealthCheck{Connected: true}
}

// sentinel is the server's parent.
type sentinel struct{ s *server }

func (c sentinel) Instance() string { return "i-" + string(c.s.id) }

func (c sentinel) Ping(context.Context) (decide.Sentinel, error) {
	s := c.s
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	out := decide.Sentinel{Connected: true, Primary: s.primary, Epoch: s.epoch}
	if s.up {
		out.Postmaster = 1
	}
	return out, nil
}

func (c sentinel) RememberedDeadline() (fsm.Epoch, lease.Stamp, bool) {
	return fsm.Epoch{}, lease.Stamp{}, false
}

func (c sentinel) set(f func(s *server)) error {
	c.s.w.mu.Lock()
	defer c.s.w.mu.Unlock()
	if c.s.dead {
		return errDown
	}
	f(c.s)
	select {
	case c.s.events <- struct{}{}:
	default:
	}
	return nil
}

func (c sentinel) Start(context.Context) error {
	return c.set(func(s *server) { s.up, s.primary = true, false })
}

func (c sentinel) Stop(context.Context, bool) error {
	return c.set(func(s *server) { s.up, s.primary, s.epoch = false, false, fsm.Epoch{} })
}

func (c sentinel) Promote(_ context.Context, e fsm.Epoch) error {
	return c.set(func(s *server) {
		s.parent, s.fork = s.tl, s.lsn
		s.primary, s.epoch, s.tl, s.lsn = true, e, s.tl+1, s.lsn+10
	})
}

func (c sentinel) Adopt(context.Context, fsm.Epoch) error                      { return nil }
func (c sentinel) SuspendFencing(context.Context) error                        { return nil }
func (c sentinel) ResumeFencing(context.Context, fsm.Epoch, lease.Stamp) error { return nil }
func (c sentinel) Replace(context.Context) error                               { return nil }
func (c sentinel) RefuseEpoch(context.Context, fsm.Epoch) error                { return nil }
func (c sentinel) SetDeadline(context.Context, fsm.Epoch, lease.Stamp) error   { return nil }
func (c sentinel) Events() <-chan struct{}                                     { return c.s.events }
func (c sentinel) KillAndReplace(ctx context.Context) error                    { return c.Stop(ctx, true) }

func (sentinel) IsPostmasterFrozen() bool       { return false }
func (sentinel) SuspendServer() error           { return nil }
func (sentinel) ResumeServer() error            { return nil }
func (sentinel) ResumeServerForShutdown() error { return nil }
