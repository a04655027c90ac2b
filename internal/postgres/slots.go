package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

const (
	slotRestartStagger = 5 * time.Second // between the restarts of a group's standbys that all lack a slot
	copyAgain          = time.Minute     // before another restart for the same
	slotsLimit         = 10 * time.Second
)

// slotBox is what is known between two looks at a standby's slots.
type slotBox struct {
	mu      sync.Mutex
	epoch   fsm.Epoch         // the primary's that is followed
	bounds  map[string]uint32 // see decide.SlotView; of that epoch
	lacking []string          // logical slots to be copied at the next start
	since   time.Time         // when they were first seen to lack
	tried   time.Time         // when they were last copied
	making  map[string]bool   // logical slots that wait for open transactions

	databases []string // as last seen on this primary; nil: not known
	gone      []string // see decide.SlotView
}

// memberSlots are those of the members that are, or may soon be, there.
func memberSlots(r agent.Topology) []string {
	var want []string
	for _, n := range r.Members {
		if n.ID != r.Self && !slices.Contains(r.Absent, n.ID) && !r.Group.ArchiveOnly(n) {
			want = append(want, pgconf.SlotName(n.ID))
		}
	}
	return want
}

// EnsureMemberSlots implements agent.Postgres.
func (p *Postgres) EnsureMemberSlots(ctx context.Context, r agent.Topology) error {
	want := memberSlots(r)
	if r.Group.Lease.Holder != r.Self && p.m.Monitor.Observe(ctx).InRecovery {
		want = relaySlots(r)
	}
	_, err := p.m.Slots.EnsureMembers(ctx, want)
	return err
}

// ReconcileSlots implements agent.Postgres.
func (p *Postgres) ReconcileSlots(ctx context.Context, r agent.Topology, primary fsm.Node) (_ []fsm.Command, err error) {
	life := ctx
	ctx, cancel := context.WithTimeout(ctx, slotsLimit)
	defer cancel()
	o := p.m.Monitor.Observe(ctx)
	if !o.Reachable || o.InRecovery == (primary.ID == r.Self) {
		return nil, nil // on its way from one role to the other
	}
	idle := p.advanceIdle(ctx, r, o)
	v := slotView(r, o)
	switch {
	case len(v.Wanted) == 0 && !slices.ContainsFunc(v.Here, func(s decide.SlotSeen) bool { return s.Failover }):
	case v.Primary:
		v.Databases, err = p.m.Roles.ListDatabases(ctx)
	case p.AppliedConf().NoStream:
		v = withoutCopies(v)
	default:
		if v.OldestWAL, err = p.m.WAL.FindOldest(o.WALProgress()); err == nil {
			v, err = p.compare(ctx, r, v, primary)
		}
	}
	p.slots.mu.Lock()
	p.slots.databases, p.slots.gone = v.Databases, v.LostOnPrimary
	p.slots.mu.Unlock()
	if err != nil {
		return nil, errors.Join(idle, err)
	}
	steps := decide.PlanSlots(v)
	for _, s := range steps {
		if s.Do == decide.SlotCreate && s.Slot.Type == fsm.Logical {
			p.makeLogical(life, s)
		}
	}
	err = p.slotSteps(ctx, steps, host.ReadySlots{Epoch: r.Group.Epoch, Names: v.Ready})
	return slotCommands(r.Group.ID, steps), errors.Join(idle, err)
}

// slotCommands returns the commands for the steps that change the replicated state.
func slotCommands(group fsm.GroupID, steps []decide.SlotStep) (commands []fsm.Command) {
	for _, s := range steps {
		switch s.Do {
		case decide.SlotMade:
			commands = append(commands, fsm.SlotMade{Group: group, Name: s.Slot.Name})
		case decide.SlotClearUnsafe:
			epoch := s.Slot.Unsafe.Epoch
			commands = append(commands, fsm.SlotClearUnsafe{Group: group, Name: s.Slot.Name, Epoch: epoch})
		}
	}
	return commands
}

// reportedSlotView adds to slotView what the last call of ReconcileSlots has found out. It is for reports only.
func (p *Postgres) reportedSlotView(r agent.Topology, o pgmanager.Observation) decide.SlotView {
	v := slotView(r, o)
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	v.Databases, v.LostOnPrimary = p.slots.databases, p.slots.gone
	return v
}

func slotView(r agent.Topology, o pgmanager.Observation) decide.SlotView {
	return decide.SlotView{Primary: !o.InRecovery, Version: int(o.Version), Wanted: r.Group.Slots, Here: seen(o.Slots), Replayed: o.ReplayLSN}
}

// compare fills in what a standby must know of its primary.
func (p *Postgres) compare(ctx context.Context, r agent.Topology, v decide.SlotView, primary fsm.Node) (decide.SlotView, error) {
	up, err := p.source(primary, fsm.Epoch{})
	if err != nil {
		return v, err
	}
	src, err := pgmanager.QuerySlots(ctx, p.m.Sessions, up, pgconf.SlotName(r.Self))
	if err != nil {
		return v, err
	}
	l, err := p.m.State.Read()
	if err != nil {
		return v, err
	}
	v.There, v.Feedback = seen(src.Slots), src.Feedback
	v.LostOnPrimary = decide.GoneSlots(v)
	if via := p.AppliedConf().Via; via != "" {
		if v.Feedback, err = p.relayedFeedback(ctx, r, via); err != nil {
			return v, err
		}
	}
	here := func(name string) bool {
		return slices.ContainsFunc(v.Here, func(s decide.SlotSeen) bool { return s.Name == name })
	}
	before := l.ReadySlots.NamesFor(r.Group.Epoch)
	v.Ready = slices.DeleteFunc(slices.Clone(before), func(name string) bool { return !here(name) })
	if len(v.Ready) < len(before) {
		if err := p.m.State.SetReadySlots(host.ReadySlots{Epoch: r.Group.Epoch, Names: v.Ready}); err != nil {
			return v, err
		}
	}
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	if p.slots.bounds == nil || p.slots.epoch != r.Group.Epoch {
		p.slots.epoch, p.slots.bounds = r.Group.Epoch, map[string]uint32{}
	}
	for _, s := range v.There {
		if _, known := p.slots.bounds[s.Name]; !known && v.Feedback && here(s.Name) {
			p.slots.bounds[s.Name] = s.CatalogXmin
		}
	}
	v.Bounds = maps.Clone(p.slots.bounds)
	return v, nil
}

// slotSteps does what the plan says. One slot's failure does not keep the others from being looked after.
func (p *Postgres) slotSteps(ctx context.Context, steps []decide.SlotStep, ready host.ReadySlots) error {
	var errs []error
	var lacking []string
	for _, s := range steps {
		var err error
		switch s.Do {
		case decide.SlotCreate:
			if s.Slot.Type == fsm.Logical {
				continue // see makeLogical
			}
			err = p.m.Slots.Create(ctx, s.Slot)
		case decide.SlotDrop:
			err = p.m.Slots.Drop(ctx, s.Slot.Name)
		case decide.SlotAdvance:
			err = p.m.Slots.Advance(ctx, s.Slot, s.To)
		case decide.SlotReady:
			ready.Names = append(ready.Names, s.Slot.Name)
			err = p.m.State.SetReadySlots(ready)
		case decide.SlotCopy:
			lacking = append(lacking, s.Slot.Name)
		case decide.SlotTell, decide.SlotMade, decide.SlotClearUnsafe:
		}
		if err == nil && (s.Do == decide.SlotCreate || s.Do == decide.SlotDrop || s.Do == decide.SlotReady) {
			p.log.Info("replication slot", "do", string(s.Do), "slot", s.Slot.Name, "rule", s.Rule, "reason", s.Reason)
		}
		errs = append(errs, err)
	}
	p.lack(lacking)
	return errors.Join(errs...)
}

// makeLogical has PostgreSQL make a logical slot, which takes until every transaction that is open now has ended. Broken off it would begin anew.
func (p *Postgres) makeLogical(ctx context.Context, s decide.SlotStep) {
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	if p.slots.making[s.Slot.Name] {
		return
	}
	if p.slots.making == nil {
		p.slots.making = map[string]bool{}
	}
	p.slots.making[s.Slot.Name] = true
	go func() {
		err := p.m.Slots.Create(ctx, s.Slot)
		if err == nil {
			p.log.Info("replication slot", "do", string(s.Do), "slot", s.Slot.Name, "rule", s.Rule, "reason", s.Reason)
		} else if ctx.Err() == nil {
			p.log.Warn("replication slots need work", "error", err)
		}
		p.slots.mu.Lock()
		defer p.slots.mu.Unlock()
		delete(p.slots.making, s.Slot.Name)
	}()
}

func (p *Postgres) lack(names []string) {
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	if len(names) > 0 && len(p.slots.lacking) == 0 {
		p.slots.since = time.Now()
	}
	p.slots.lacking = names
	for _, n := range names {
		delete(p.slots.bounds, n)
	}
}

// restartForSlots reports whether a restart would bring slots that are lacking. The standbys of a group take turns.
func (p *Postgres) restartForSlots(r agent.Topology) bool {
	p.slots.mu.Lock()
	defer p.slots.mu.Unlock()
	if len(p.slots.lacking) == 0 || !p.slots.tried.IsZero() && time.Since(p.slots.tried) < copyAgain {
		return false
	}
	turn := 0
	for _, n := range r.Members {
		if n.ID == r.Self {
			break
		}
		if n.ID != r.Group.Lease.Holder {
			turn++
		}
	}
	return time.Since(p.slots.since) >= time.Duration(turn)*slotRestartStagger
}

// copySlots brings what is lacking before a start. Without it the standby is a standby all the same.
func (p *Postgres) copySlots(ctx context.Context, r agent.Topology) {
	p.slots.mu.Lock()
	names := p.slots.lacking
	p.slots.lacking = nil
	if len(names) > 0 {
		p.slots.tried = time.Now()
	}
	p.slots.mu.Unlock()
	holder := r.Group.Lease.Holder
	i := slices.IndexFunc(r.Members, func(n fsm.Node) bool { return n.ID == holder && n.ID != r.Self })
	if len(names) == 0 || i < 0 {
		return
	}
	up, err := p.source(r.Members[i], fsm.Epoch{})
	if err == nil {
		err = p.m.Slots.CopyLogical(ctx, up, names)
	}
	if err != nil {
		p.log.Warn("logical slots are not copied, trying again later", "error", err)
	}
}

// dropIncompleteCopies drops the copies of logical slots that a standby must not keep when it is promoted. A node that
// was the last primary has the original slots, and keeps them.
func (p *Postgres) dropIncompleteCopies(ctx context.Context, r agent.Topology) error {
	if !r.Group.HasLogicalSlots() {
		return nil
	}
	l, err := p.m.State.Read()
	if err != nil {
		return err
	}
	served := decide.LastServedGrant(r.Group, l.Lineage)
	if served.Holder == r.Self {
		return nil
	}
	o := p.m.Monitor.Observe(ctx)
	if !o.Reachable {
		return fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
	}
	v := slotView(r, o)
	v.Ready = l.ReadySlots.NamesFor(served.Epoch)
	for _, s := range decide.Unready(v) {
		p.log.Warn("a logical slot is dropped: the copy here was not complete at the promotion, so that its consumer would silently miss changes", "slot", s.Name)
		if err := p.m.Slots.Drop(ctx, s.Name); err != nil {
			return err
		}
	}
	return nil
}

// seen are a server's slots as decisions see them.
func seen(all []pgmanager.Slot) []decide.SlotSeen {
	out := make([]decide.SlotSeen, 0, len(all))
	for _, s := range all {
		out = append(out, decide.SlotSeen{
			Name: s.Name, Type: fsm.SlotType(s.Type), Database: s.Database, Plugin: s.Plugin, Active: s.Active, Temporary: s.Temporary, Failover: s.Failover, Synced: s.Synced,
			WALStatus: s.WALStatus, Restart: s.RestartLSN, Confirmed: s.ConfirmedLSN, CatalogXmin: s.CatalogXmin, Retained: s.Retained,
		})
	}
	return out
}

// logicalSlotParameters are what PostgreSQL needs so that logical slots get to the standbys. A commit that a logical consumer sees is then on
// every standby that could be elected without the others.
func logicalSlotParameters(c decide.Conf, major int) map[string]string {
	if !c.Logical || c.NoStream || c.Phase == decide.Closed && c.Upstream == "" {
		return nil
	}
	out := map[string]string{}
	if c.Upstream != "" {
		out["hot_standby_feedback"] = "on"
	}
	switch {
	case major*10000 < decide.FailoverSlots:
	case c.Upstream != "":
		out["sync_replication_slots"] = "on"
	default:
		names := make([]string, 0, len(c.Sync.S))
		for _, id := range c.Sync.S {
			names = append(names, pgconf.SlotName(id))
		}
		out["synchronized_standby_slots"] = strings.Join(names, ", ")
	}
	return out
}

// HasLibrary reports whether a node's server has a shared library, such as an output plugin.
func (p *Postgres) HasLibrary(ctx context.Context, n fsm.Node, name string) (bool, error) {
	server, err := p.source(n, fsm.Epoch{})
	if err != nil {
		return false, err
	}
	return pgmanager.HasLibrary(ctx, p.m.Sessions, server, name)
}
