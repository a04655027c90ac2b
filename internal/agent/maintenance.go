package agent

import (
	"context"
	"fmt"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// maintenanceSwitch hands PostgreSQL over to the operator for a maintenance, and takes it back afterwards.
type maintenanceSwitch struct {
	*env
	pg Configurator
}

// confirmInProgress reads the group from the latest committed state. It returns errRetry unless the maintenance with
// the given number is still in progress. This node's own copy of the state may show a maintenance that has ended.
func (m *maintenanceSwitch) confirmInProgress(ctx context.Context, t Topology, number uint64) (g fsm.Group, err error) {
	err = m.control.confirmDecision(ctx, t.Group.ID, func(_ *fsm.State, latest fsm.Group) bool {
		g = latest
		return g.Maintenance != nil && g.Maintenance.Number == number
	})
	return g, err
}

// begin suspends fencing, so that the operator can do anything with the server.
func (m *maintenanceSwitch) begin(ctx context.Context, t Topology, number uint64) error {
	g, err := m.confirmInProgress(ctx, t, number)
	if err != nil {
		return err
	}
	if status := m.sentinel.status(); status.Primary && (g.Lease.Holder != m.self || g.Lease.Epoch != status.Epoch) {
		return errRetry
	}
	if err := m.store.SetMaintenanceIndex(number); err != nil {
		return fmt.Errorf("could not record the start of maintenance mode: %w", err)
	}
	local, err := m.store.Local()
	isStopped := m.sentinel.status().Postmaster == 0 && !local.Unmanaged
	if err == nil && g.Lease.Holder != m.self && isStopped && local.HasUsableData() {
		// If the operator starts a former primary, it must come up as a standby.
		if err := m.pg.PrepareStart(ctx, t, decide.Conf{Phase: decide.Closed, AsyncIfPromoted: true}); err != nil {
			return fmt.Errorf("could not prepare the data directory for a manual start: %w", err)
		}
	}
	return m.sentinel.finishCommand(ctx, "could not suspend fencing for maintenance mode",
		m.sentinel.SuspendFencing(ctx))
}

// endAsHolder ends maintenance mode on the lease holder. It first gives the sentinel the time at which to fence the
// primary, and then proposes the end of the maintenance.
//
// That time is safe without a keepalive, because the lease cannot expire until a full TTL after the maintenance ends.
// endAsHolder reads the clock and then confirms that the maintenance is still in progress. The lease is therefore valid
// for a TTL from that clock reading.
func (m *maintenanceSwitch) endAsHolder(ctx context.Context, t Topology, number uint64) error {
	asked := m.clock()
	g, err := m.confirmInProgress(ctx, t, number)
	if err != nil {
		return err
	}
	l := g.Lease
	if l.Holder != m.self {
		return errRetry
	}
	l.Instance = m.sentinel.Instance()
	answer := lease.KeepaliveAnswer{Held: true, Lease: l, Index: t.Group.Maintenance.Number}
	until, _ := m.lease.renew(asked, l.Instance, answer)
	if err := m.sentinel.ResumeFencing(ctx, l.Epoch, until); err != nil {
		return fmt.Errorf("could not resume fencing of the primary: %w", err)
	}
	over := fsm.MaintenanceOver{Group: g.ID, Number: number, Instance: l.Instance}
	if err := m.control.submit(ctx, over); err != nil {
		return err
	}
	_ = m.sentinel.refresh(ctx) // If this ping fails, the monitor catches up.
	return m.store.SetMaintenanceIndex(0)
}

// endAsStandby ends the maintenance on a node without the lease.
func (m *maintenanceSwitch) endAsStandby(ctx context.Context) error {
	err := m.sentinel.ResumeFencing(ctx, fsm.Epoch{}, lease.Stamp{})
	if err := m.sentinel.finishCommand(ctx, "could not resume managing PostgreSQL", err); err != nil {
		return err
	}
	return m.store.SetMaintenanceIndex(0)
}

// watchUnmanaged makes the sentinel monitor a server that the operator has started during maintenance. The sentinel
// does not fence that server.
func (m *maintenanceSwitch) watchUnmanaged(ctx context.Context, e fsm.Epoch) error {
	return m.sentinel.finishCommand(ctx, "could not monitor the manually started PostgreSQL server",
		m.sentinel.Adopt(ctx, e))
}

func (m *maintenanceSwitch) replaceSentinel(ctx context.Context) error {
	return m.sentinel.finishCommand(ctx, "could not start a new sentinel", m.sentinel.Replace(ctx))
}
