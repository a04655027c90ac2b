package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// relaySlots are the slots that a standby keeps for the members that name it in replicatefrom.
func relaySlots(r agent.Topology) (want []string) {
	for _, id := range r.Downstream() {
		want = append(want, pgconf.RelaySlotName(id, r.Group.Epoch))
	}
	return want
}

// idleSlots says how far the unused slots of cascading standbys can advance. Such a standby has one on the primary and one on its relay, so that
// it can change between them at any time, and uses only one.
func idleSlots(r agent.Topology, o pgmanager.Observation) map[string]fsm.LSN {
	out := map[string]fsm.LSN{}
	for _, n := range r.Members {
		if n.Tags.ReplicateFrom == "" || !n.Report.StreamsIn(r.Group.Epoch) {
			continue
		}
		name, to := pgconf.SlotName(n.ID), n.Report.Receive
		if o.InRecovery {
			name, to = pgconf.RelaySlotName(n.ID, r.Group.Epoch), min(to, o.ReplayLSN)
		}
		if slices.ContainsFunc(o.Slots, func(s pgmanager.Slot) bool {
			return s.Name == name && !s.Active && s.RestartLSN != 0 && s.RestartLSN < to
		}) {
			out[name] = to
		}
	}
	return out
}

func (p *Postgres) advanceIdle(ctx context.Context, r agent.Topology, o pgmanager.Observation) (err error) {
	for name, to := range idleSlots(r, o) {
		err = errors.Join(err, p.m.Slots.Advance(ctx, fsm.Slot{Name: name, Type: fsm.Physical}, to))
	}
	return err
}

// relayedFeedback reports whether every server between this cascading standby and the primary keeps catalog rows for the one below it.
func (p *Postgres) relayedFeedback(ctx context.Context, r agent.Topology, via fsm.NodeID) (bool, error) {
	below := r.Self
	for range r.Members {
		id, slot := via, pgconf.RelaySlotName(below, r.Group.Epoch)
		if via == "" {
			id, slot = r.Group.Lease.Holder, pgconf.SlotName(below)
		}
		n, _ := member(r, id)
		up, err := p.source(n, fsm.Epoch{})
		if err != nil {
			return false, err
		}
		src, err := pgmanager.QuerySlots(ctx, p.m.Sessions, up, slot)
		if err != nil || !src.Feedback || via == "" {
			return src.Feedback, err
		}
		below, via = id, n.Report.Via
	}
	return false, nil
}

// withoutCopies is the view of an archive-only standby. It sends no feedback, so copies of permanent slots would be of no use there.
func withoutCopies(v decide.SlotView) decide.SlotView {
	v.Wanted = slices.Clone(v.Wanted)
	for i := range v.Wanted {
		v.Wanted[i].Dropped = true
	}
	return v
}

// walEnd is where the WAL of a standby without an upstream ends. That changes only with a restart or another stream.
type walEnd struct {
	started  time.Time
	received fsm.LSN
	epoch    fsm.Epoch
	timeline fsm.Timeline
	at       fsm.LSN
}

// delayedEnd is decide.Postgres.End.
func (p *Postgres) delayedEnd(r agent.Topology, c decide.Conf, o pgmanager.Observation) (fsm.Timeline, fsm.LSN) {
	if o.ReplayDelay == "" || c.Upstream != "" || o.Receiver != nil {
		return 0, 0
	}
	if e := p.end.Load(); e != nil && e.started.Equal(o.PostmasterStart) && e.received == o.ReceiveLSN && e.epoch == r.Group.Epoch {
		return e.timeline, e.at
	}
	tl, at, err := p.m.WAL.FindEnd(o.WALProgress())
	if err != nil {
		p.log.Warn("the end of the WAL of this delayed standby is not known", "error", err)
		return 0, 0
	}
	p.end.Store(&walEnd{o.PostmasterStart, o.ReceiveLSN, r.Group.Epoch, tl, at})
	return tl, at
}

// TrimWAL implements agent.Postgres.
func (p *Postgres) TrimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error {
	return p.m.Rewinder.TrimWAL(ctx, tl, fork)
}

// streamSource is the member that primary_conninfo names; empty: none.
func streamSource(c decide.Conf) fsm.NodeID {
	if c.NoStream && !c.Histories {
		return ""
	}
	return cmp.Or(c.Via, c.Upstream)
}

// endRelaying keeps standbys that follow another epoch from getting the WAL of e through this server. A server that refuses the agent's login
// cannot be asked, and has to follow its primary to be repaired.
func (p *Postgres) endRelaying(ctx context.Context, e fsm.Epoch) error {
	if e.IsZero() || e == p.AppliedConf().Epoch {
		return nil
	}
	if err := p.m.Slots.DropRelaySlots(ctx, e); err != nil && !p.m.Monitor.Observe(ctx).Refused {
		return err
	}
	return nil
}

// upstream is how the walreceiver connects; nil: there is none.
func (p *Postgres) upstream(r agent.Topology, c decide.Conf, slotSync bool) (*host.Upstream, error) {
	if streamSource(c) == "" {
		return nil, nil //nolint:nilnil // as said above
	}
	n, ok := member(r, streamSource(c))
	if !ok {
		return nil, fmt.Errorf("follow %s: it is not a member of the group", streamSource(c))
	}
	up := &host.Upstream{AppName: pgconf.AppName(r.Self, c.Epoch), Slot: pgconf.SlotName(r.Self), Epoch: c.Epoch, Security: pgconf.Security(r.Security)}
	if c.Via != "" {
		up.Relay, up.Slot = true, pgconf.RelaySlotName(r.Self, c.Epoch)
	}
	if slotSync {
		up.Database = host.MaintenanceDB
	}
	var err error
	if up.Host, up.Port, err = splitAddress(n.Postgres); err != nil {
		return nil, err
	}
	up.PassFile, err = p.m.Credentials.WriteCredential(c.Epoch, up.Security)
	return up, err
}
