package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// executor implements the agent's PostgreSQL operations on the model. Methods block on entry and on exit while the
// agent's process is suspended.
type executor struct {
	s *server
	g *gate
}

// enter waits while the agent is suspended, sleeps for lo to hi milliseconds, and locks the mutex unless it fails.
func (h executor) enter(ctx context.Context, lo, hi int) error {
	h.g.pass()
	delay := h.s.w.randDuration(time.Duration(lo)*time.Millisecond, time.Duration(hi)*time.Millisecond)
	if err := sleep(ctx, delay); err != nil {
		return err
	}
	h.g.pass()
	h.s.w.mu.Lock()
	return nil
}

func (h executor) leave() {
	h.s.w.mu.Unlock()
	h.g.pass()
}

// awaitServer waits until the server answers queries. The mutex is held.
func (h executor) awaitServer(ctx context.Context) (*proc, error) {
	p := h.s.proc
	if p == nil || !p.ready {
		return nil, errors.New("connection refused")
	}
	return p, p.query(ctx, always)
}

func (h executor) Observe(ctx context.Context, r agent.Topology) agent.Observation {
	if err := h.enter(ctx, 0, 3); err != nil {
		return agent.Observation{PG: decide.Postgres{UnreachableReason: err.Error()}}
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil {
		return agent.Observation{PG: decide.Postgres{UnreachableReason: err.Error()}, Conf: h.s.conf}
	}
	h.s.detachOnGrant(p)
	d := h.s.dir
	o := agent.Observation{
		PG:   decide.Postgres{Reachable: true, InRecovery: !p.primary, Timeline: p.timeline(), LSN: lsn(p.replayed)},
		Conf: p.conf, ReceiveLSN: lsn(len(d.wal)), Version: 150004, SetAsidePaths: make([]string, h.s.setAsideCount),
		Flushed: fsm.WALPosition{Timeline: d.tl, LSN: lsn(len(d.wal))},
	}
	if !p.primary {
		o.PG.ReplayComplete, o.PG.ReplayObstacle = p.replayed == len(d.wal) && p.receiver == nil, p.replayBlocker()
		o.PG.Streaming = p.receiver != nil && p.receiver.streaming
		o.PG.SlotsOutdated = !maps.Equal(d.relays, relaySlots(r))
		return o
	}
	o.PG.LSN = lsn(len(d.wal))
	o.PG.SyncOverridden = !p.w.isRemoved(ruleOverride) && !p.conf.AwaitsPromotion &&
		!slices.ContainsFunc(r.Group.Sync.Sets, p.conf.Sync.Equal)
	o.PG.SlotsOutdated = !maps.Equal(d.slots, wantedSlots(r))
	for _, n := range r.Members {
		if n.ID == r.Self {
			continue
		}
		s := decide.Sender{Node: n.ID}
		if x := p.senderOf(n.ID, r.Group.Epoch); x != nil {
			s.Streaming, s.Lag = true, int64(lsn(len(d.wal))-lsn(x.flushed))
			s.Flush, s.Replay = lsn(x.flushed), lsn(x.flushed)
		}
		o.PG.Senders = append(o.PG.Senders, s)
	}
	return o
}

// timeline returns the timeline of the last replayed record.
func (p *proc) timeline() fsm.Timeline {
	if p.primary || p.replayed == 0 {
		return p.s.dir.tl
	}
	return p.s.dir.wal[p.replayed-1].tl
}

func (p *proc) senderOf(id fsm.NodeID, e fsm.Epoch) *sender {
	for s := range p.senders {
		if s.node == id && s.epoch == e {
			return s
		}
	}
	return nil
}

func wantedSlots(r agent.Topology) map[fsm.NodeID]bool {
	want := map[fsm.NodeID]bool{}
	for _, n := range r.Members {
		if n.ID != r.Self {
			want[n.ID] = true
		}
	}
	return want
}

func (h executor) AppliedConf() decide.Conf {
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	return h.s.conf
}

func (h executor) Local() (decide.Local, error) {
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	s := h.s
	l := decide.Local{
		HasData:           s.dir != nil,
		Promise:           s.promise,
		Lineage:           s.mutateLineage(maps.Clone(s.lineage)),
		Unfinished:        s.unfinished,
		ConvertingTo:      s.convertingTo,
		RewindFailed:      s.unfinished == "unfinished rewind",
		CloneInterrupted:  s.cloneInterrupted,
		Pledge:            s.pledge,
		MaintenanceNumber: s.maintenanceNumber,
		IsOlderCopy:       s.isOlderCopy && !s.w.isRemoved(ruleAge),
	}
	if s.dir != nil {
		l.SystemID = s.dir.systemID
	}
	l.Unmanaged = s.proc != nil && !s.proc.dead && s.proc.parent != s.m.sentinel
	return l, nil
}

func (h executor) InitDB(ctx context.Context) error {
	if err := h.awaitDisk(ctx); err != nil {
		return err
	}
	if err := h.enter(ctx, 100, 1000); err != nil {
		return err
	}
	defer h.leave()
	if h.s.dir == nil {
		h.s.w.lastID++
		h.s.dir = &dataDir{
			systemID:        fmt.Sprint("sys", h.s.w.lastID),
			tl:              1,
			maxTimeline:     1,
			wal:             []record{{id: h.s.w.lastID, tl: 1}},
			slots:           map[fsm.NodeID]bool{},
			cleanShutdownAt: 1,
		}
	}
	return nil
}

func (h executor) IdentifySystem(ctx context.Context) (string, fsm.Timeline, error) {
	if err := h.enter(ctx, 0, 5); err != nil {
		return "", 0, err
	}
	defer h.leave()
	return h.s.dir.systemID, h.s.dir.tl, nil
}

// fetch copies the data directory of another server.
func (h executor) fetch(ctx context.Context, from fsm.Node, e fsm.Epoch) (baseBackup, error) {
	s := h.s
	s.w.mu.Lock()
	up := s.w.byID(from.ID)
	s.w.mu.Unlock()
	c, err := s.w.net.Host(s.m.pgHost).Dial(ctx, up.pgHost+":5432")
	if err != nil {
		return baseBackup{}, err
	}
	defer func() { _ = c.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	if err := s.w.send(c, hello{kind: "backup", node: s.m.id, epoch: e}); err != nil {
		return baseBackup{}, err
	}
	v, err := s.w.receive(c, 10*time.Second)
	if err != nil {
		return baseBackup{}, err
	}
	msg, ok := v.(baseBackup)
	if !ok {
		return baseBackup{}, errors.New(v.(refusal).why)
	}
	return msg, nil
}

// Probe simulates the health check, which may write and flush WAL. While no client writes, only that WAL shows for how
// long a standby has stood still.
func (h executor) Probe(ctx context.Context, flushesWAL bool, connected func()) fsm.HealthCheck {
	if err := h.enter(ctx, 0, 5); err != nil {
		return fsm.HealthCheck{Failed: true, Text: err.Error()}
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err == nil {
		err = p.await(ctx, p.isPostmasterWorking)
	}
	if err != nil {
		return fsm.HealthCheck{Failed: true, Text: err.Error()}
	}
	h.s.w.mu.Unlock()
	connected()
	h.g.pass()
	h.s.w.mu.Lock()
	if flushesWAL {
		err = p.awaitFlush(ctx) // The backend remains blocked after the caller times out.
	}
	if err != nil {
		return fsm.HealthCheck{Failed: true, Connected: true, Text: err.Error()}
	}
	if flushesWAL && p.primary && !p.stopping {
		p.writeMarker()
	}
	return fsm.HealthCheck{Connected: true}
}

// awaitDisk waits until the disk responds.
func (h executor) awaitDisk(ctx context.Context) error {
	h.s.w.mu.Lock()
	hung := h.s.m.hung
	h.s.w.mu.Unlock()
	if hung == nil {
		return nil
	}
	select {
	case <-hung.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Disks reports only a disk that is short of space. It blocks while the data disk hangs.
func (h executor) Disks(writes bool) []fsm.Disk {
	h.g.pass()
	h.s.w.mu.Lock()
	hung, usage := h.s.m.hung, h.s.m.diskUsage
	h.s.w.mu.Unlock()
	if hung.affects(dataVolume) || hung != nil && writes {
		<-hung.done
	}
	h.g.pass()
	if usage != diskHasSpace {
		return []fsm.Disk{{Path: "/data", Free: 1 << 20, Inodes: -1}}
	}
	return nil
}

func (h executor) CopyProgress() (copied, size int64) { return 0, 0 }

func (h executor) Clone(ctx context.Context, from agent.RebuildSource, _ agent.CloneOptions) error {
	if err := h.enter(ctx, 0, 20); err != nil {
		return err
	}
	if h.s.proc != nil {
		h.leave()
		return errors.New("PostgreSQL is running")
	}
	if h.s.dir == nil || h.s.unfinished != "" {
		h.s.unfinished = "unfinished clone"
	} else {
		h.s.cloneInterrupted = true // The old directory stays intact until the clone is complete.
	}
	h.leave()
	got, err := h.fetch(ctx, from.Node, from.Epoch)
	if err == nil {
		err = h.awaitDisk(ctx)
	}
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	if err != nil {
		h.s.cloneInterrupted = h.s.cloneInterrupted && ctx.Err() != nil // Only an interrupted clone is resumed.
		return fmt.Errorf("clone: %w", err)
	}
	if h.s.dir != nil {
		h.s.setAsideCount++
	}
	h.replaceDataDir(got.dir, from.Lineage)
	return nil
}

// replaceDataDir installs the result of a clone or rewind.
func (h executor) replaceDataDir(d *dataDir, lineage map[fsm.Timeline]fsm.Epoch) {
	h.s.rebuildCount++
	h.s.convertingTo = ""
	h.s.isOlderCopy, h.s.primaryEpoch = false, fsm.Epoch{}
	h.s.hasLostWAL, h.s.expectedWAL = false, 0
	h.s.lineage = maps.Clone(lineage)
	d.slots, d.relays = map[fsm.NodeID]bool{}, nil
	if d != h.s.dir {
		d.cleanShutdownAt = 0
	}
	h.s.dir, h.s.unfinished, h.s.cloneInterrupted = d, "", false
	h.s.w.logfLocked("%s: data directory copied, timeline %d at %s", h.s.m.name, d.tl, lsn(len(d.wal)))
}

func (h executor) Rewind(ctx context.Context, _ agent.Topology, from agent.RebuildSource, _ fsm.LSN) error {
	if err := h.enter(ctx, 0, 20); err != nil {
		return err
	}
	if h.s.proc != nil || h.s.unfinished != "" {
		h.leave()
		return errors.New("PostgreSQL is running, or unfinished")
	}
	h.leave()
	got, err := h.fetch(ctx, from.Node, from.Epoch)
	if err == nil {
		err = h.awaitDisk(ctx)
	}
	h.g.pass()
	if err != nil {
		return fmt.Errorf("rewind: %w", err)
	}
	if !got.primary {
		return errors.New("the source is a standby: rewind to a primary")
	}
	h.s.w.mu.Lock()
	h.s.unfinished = "unfinished rewind"
	h.leave()
	if err := sleep(ctx, h.s.w.randDuration(10*time.Millisecond, 500*time.Millisecond)); err != nil {
		return err
	}
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	if h.s.dir.sameByNumbers(got.dir) { // "no rewind required"
		got.dir = h.s.dir
	}
	h.replaceDataDir(got.dir, from.Lineage)
	return nil
}
