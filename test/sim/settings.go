package sim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
)

// reload applies a configuration to the running server. The postmaster sees it immediately, and its children later. The
// mutex is held.
func (p *proc) reload(c decide.Conf) {
	before := hasSyncNames(p.conf)
	p.conf = c
	p.version++
	if hasSyncNames(c) != before {
		p.syncNamesVersion = p.version
	}
	for s := range p.senders {
		s.next, s.lag = &c, p.w.rng.IntN(2)
	}
	v, wait := p.version, p.randMillis(0, 60)
	if p.w.checkpointerDelay > 0 || !p.w.isCheckpointerIdle && p.w.rng.IntN(8) == 0 { // A checkpoint is in progress.
		wait = max(p.w.checkpointerDelay, p.randMillis(60, 3000))
	}
	p.w.background.Go(func() {
		if sleep(p.ctx, wait) != nil {
			return
		}
		p.w.mu.Lock()
		defer p.w.mu.Unlock()
		if v > p.syncDefinedVersion {
			p.syncDefinedVersion, p.syncDefined = v, hasSyncNames(c)
			p.cond.Broadcast()
		}
	})
	p.cond.Broadcast()
}

func (h executor) Configure(ctx context.Context, t agent.Topology, c decide.Conf) error {
	if err := h.enter(ctx, 1, 15); err != nil {
		return err
	}
	defer h.leave()
	s := h.s
	if c.Upstream != "" {
		if c.Epoch.Less(s.promise) {
			return errors.New("write the credential: a newer epoch is promised")
		}
		s.credentials[c.Epoch] = true
	}
	before := s.conf
	s.conf = c
	s.flushes++
	p := s.proc
	if p == nil {
		return nil
	}
	if err := p.query(ctx, p.m.dataDiskResponds); err != nil {
		return err
	}
	if c.Upstream == "" && !c.Epoch.IsZero() { // Package pgadapter writes placeholder history files before a promotion.
		for _, timeline := range decide.ReservedTimelines(t.Group) {
			p.maxReserved = max(p.maxReserved, timeline)
		}
	}
	p.endRelaying(c.Epoch)
	opening := p.primary && c.Phase == decide.Open && p.conf.Phase != decide.Open
	p.reload(c)
	if opening {
		s.w.group(s.m.group).opened++
		s.w.logfLocked("%s: open for clients", s.m.name)
		s.w.checkHistoryOnOpen(p)
	}
	if before.Upstream != "" && c.Upstream != before.Upstream || c.Epoch != before.Epoch {
		return h.endReceiver(ctx, p, before)
	}
	return nil
}

// endReceiver terminates the walreceiver and waits for it to exit. A request from before the reload may still start
// another walreceiver with the old settings. The mutex is held.
func (h executor) endReceiver(ctx context.Context, p *proc, before decide.Conf) error {
	if r := p.receiver; r != nil {
		r.cancel()
		if err := p.await(ctx, func() bool { return p.receiver != r }); err != nil {
			return err
		}
	}
	if p.w.rng.Float64() < p.w.staleReceiverRate {
		wait := p.randMillis(0, 50)
		p.w.background.Go(func() {
			if sleep(p.ctx, wait) == nil {
				p.w.mu.Lock()
				defer p.w.mu.Unlock()
				p.startReceiver(before)
			}
		})
	}
	return nil
}

func (h executor) PrepareStart(ctx context.Context, _ agent.Topology, c decide.Conf) error {
	if err := h.enter(ctx, 0, 5); err != nil {
		return err
	}
	defer h.leave()
	if c.Upstream != "" {
		if c.Epoch.Less(h.s.promise) {
			return errors.New("write the credential: a newer epoch is promised")
		}
		h.s.credentials[c.Epoch] = true
		if p := h.s.proc; p != nil {
			p.reload(c)
		}
	}
	h.s.conf, h.s.primaryEpoch = c, fsm.Epoch{}
	return nil
}

// RepairRoles does nothing, because the model has no roles.
func (h executor) RepairRoles(context.Context) error { return nil }

func (h executor) PromiseEpoch(ctx context.Context, t agent.Topology, e fsm.Epoch) error {
	if err := h.enter(ctx, 0, 10); err != nil {
		return err
	}
	defer h.leave()
	s := h.s
	if !s.m.dataDiskResponds() {
		return errors.New("the disk does not answer")
	}
	if e.Less(s.promise) {
		return errors.New("a newer epoch is promised")
	}
	if s.w.isRemoved(rulePromise) {
		return h.restartReceiver(ctx)
	}
	s.promise = e
	s.flushes++
	if s.w.isRemoved(ruleCredential) {
		e = fsm.Epoch{}
	}
	maps.DeleteFunc(s.credentials, func(of fsm.Epoch, _ bool) bool { return of.Less(e) })
	p, err := h.awaitServer(ctx)
	if err != nil {
		return err
	}
	if before := p.conf; before.Upstream != "" && before.Epoch.Less(s.promise) {
		if !before.MayKeepUpstream(t.Group) {
			s.conf = before.Detached()
			s.flushes++
			p.reload(s.conf)
		}
		return h.endReceiver(ctx, p, before)
	}
	return nil
}

// restartReceiver replaces PromiseEpoch if rulePromise is removed. It terminates the walreceiver, but a new one starts
// with the same settings. The mutex is held.
func (h executor) restartReceiver(ctx context.Context) error {
	p, err := h.awaitServer(ctx)
	if err != nil || p.receiver == nil {
		return err
	}
	return h.endReceiver(ctx, p, p.conf)
}

func (h executor) SetLineage(made map[fsm.Timeline]fsm.Epoch) error {
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	maps.Copy(h.s.lineage, made)
	h.s.flushes++
	return nil
}

func (h executor) SetPledge(length time.Duration) error {
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	h.s.pledge = length
	return nil
}

// InstallRestoredCopy is never called, because the simulation performs no restores.
func (h executor) InstallRestoredCopy(context.Context, string) error { return nil }

func (h executor) SetMaintenanceIndex(maintenance uint64) error {
	h.g.pass()
	h.s.w.mu.Lock()
	defer h.leave()
	h.s.maintenanceNumber = maintenance
	return nil
}

func (h executor) AwaitPromotion(ctx context.Context) (tl, parent fsm.Timeline, at fsm.LSN, err error) {
	if err := h.enter(ctx, 0, 5); err != nil {
		return 0, 0, 0, err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil {
		return 0, 0, 0, err
	}
	if err := p.query(ctx, func() bool { return p.primary }); err != nil {
		return 0, 0, 0, err
	}
	d := h.s.dir
	last := d.history[len(d.history)-1]
	return d.tl, last.tl, lsn(last.end), nil
}

func (h executor) FindTimelineFork(ctx context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	if err := h.enter(ctx, 0, 5); err != nil {
		return 0, 0, err
	}
	defer h.leave()
	d := h.s.dir
	if tl == d.tl && len(d.history) > 0 {
		last := d.history[len(d.history)-1]
		return last.tl, lsn(last.end), nil
	}
	return 0, 0, errors.New("no history of that timeline")
}

func (h executor) EnsureMemberSlots(ctx context.Context, r agent.Topology) error {
	if err := h.enter(ctx, 1, 20); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err == nil {
		err = p.query(ctx, p.m.dataDiskResponds)
	}
	if err != nil {
		return err
	}
	if p.primary || r.Group.Lease.Holder == r.Self {
		h.s.dir.slots = wantedSlots(r)
	} else {
		h.s.dir.relays = relaySlots(r)
	}
	return nil
}

// PassSyncBarrier waits until every walsender that can release commits has reloaded the configuration. It then waits
// until K standbys of the synchronous set have flushed all WAL up to that point.
func (h executor) PassSyncBarrier(ctx context.Context, r agent.Topology, c decide.Conf) error {
	if err := h.enter(ctx, 0, 5); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil || c.Sync.K == 0 || p.w.isRemoved(ruleJointEnd) {
		return err
	}
	before := map[*sender]int{}
	for s := range p.senders {
		if s.isSynchronous() ||
			slices.ContainsFunc(r.Group.Sync.Sets, func(p fsm.SyncSet) bool { return p.Has(s.node) }) {
			before[s] = s.replies
		}
	}
	if err := p.query(ctx, p.canFlush); err != nil {
		return err
	}
	for began := time.Now(); !h.haveSendersReloaded(p, before); {
		for s, had := range before {
			isSilent := s.replies < had+2 && time.Since(began) > agent.SilentSenderLimit
			if isSilent && !r.Group.IsOpen() && !c.Sync.Has(s.node) {
				s.cancel()
			}
		}
		p.writeMarker()
		p.w.mu.Unlock()
		err := sleep(ctx, 10*time.Millisecond)
		h.g.pass()
		p.w.mu.Lock()
		if err == nil {
			err = p.query(ctx, p.canFlush)
		}
		if err != nil {
			return err
		}
	}
	at := p.writeMarker()
	return p.query(ctx, func() bool {
		n := 0
		for _, id := range c.Sync.S {
			if s := p.senderOf(id, r.Group.Epoch); s != nil && s.flushed >= at {
				n++
			}
		}
		return n >= c.Sync.K
	})
}

// writeMarker appends a WAL record that belongs to no commit, and returns the WAL's new length. The mutex is held.
func (p *proc) writeMarker() int {
	d := p.s.dir
	p.w.lastID++
	d.wal = append(d.wal, record{id: p.w.lastID, tl: d.tl})
	p.cond.Broadcast()
	return len(d.wal)
}

func (h executor) haveSendersReloaded(p *proc, before map[*sender]int) bool {
	for s := range p.senders {
		if had, ok := before[s]; ok && s.replies < had+2 {
			return false
		}
	}
	return true
}

func (h executor) MakeFirstCommit(ctx context.Context, _ fsm.Epoch) error {
	h.g.pass()
	defer h.g.pass()
	h.s.w.mu.Lock()
	p, err := h.awaitServer(ctx)
	h.s.w.mu.Unlock()
	if err != nil {
		return err
	}
	return p.commit(ctx, 0)
}

func (h executor) EnsureRolesAndDatabases(ctx context.Context, _ agent.Topology) error {
	if err := h.enter(ctx, 1, 50); err != nil {
		return err
	}
	defer h.leave()
	p, err := h.awaitServer(ctx)
	if err != nil {
		return err
	}
	return p.query(ctx, p.canFlush)
}
