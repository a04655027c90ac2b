// Package fsmtest checks the invariants of the replicated state.
package fsmtest

import (
	"fmt"

	"matriarch/fsm"
)

// CheckInvariants returns an error if the state next violates an invariant, either by itself or as the successor of the
// state prev. The documentation of package fsm lists the main invariants.
func CheckInvariants(prev, next *fsm.State) error {
	pausing := 0
	for id, g := range next.Groups {
		if err := checkGroupInvariants(next, g); err != nil {
			return fmt.Errorf("group %d: %w", id, err)
		}
		if g.Op.BlocksClients() {
			pausing++
		}
		p, ok := prev.Groups[id]
		if !ok {
			continue
		}
		switch {
		case g.Epoch.Less(p.Epoch):
			return fmt.Errorf("the epoch of group %d decreased from %s to %s", id, p.Epoch, g.Epoch)
		case p.HasHolder() && g.HasHolder() && p.Lease.Epoch != g.Lease.Epoch && !p.Lease.Early:
			return fmt.Errorf("the lease of group %d moved from epoch %s to %s without being released or expiring",
				id, p.Lease.Epoch, g.Lease.Epoch)
		case p.HasHolder() && g.HasHolder() && p.Lease.Epoch == g.Lease.Epoch &&
			(p.Lease.Holder != g.Lease.Holder || p.Lease.Instance != g.Lease.Instance && p.Maintenance == nil):
			return fmt.Errorf("internal error: group %d got a new primary without a new lease epoch (%s)",
				id, g.Lease.Epoch)
		case p.Maintenance != nil && g.Maintenance != nil && p.Lease != g.Lease:
			return fmt.Errorf("group %d: the lease changed during maintenance", id)
		case p.SystemID != "" && p.SystemID != g.SystemID && prev.Cluster.Upgrade.Phase != fsm.UpgradeConverting:
			return fmt.Errorf("group %d: system identifier changed", id)
		}
	}
	if pausing > 1 {
		return fmt.Errorf("%d switchovers or restarts are in progress, but only one is allowed", pausing)
	}
	return nil
}

func checkGroupInvariants(s *fsm.State, g fsm.Group) error {
	if g.HasHolder() {
		if n, ok := s.Nodes[g.Lease.Holder]; !ok || n.Group != g.ID {
			return fmt.Errorf("lease holder %s is not a member of the group", g.Lease.Holder)
		}
		if u := s.Cluster.Upgrade; u.Phase == fsm.UpgradeConverting && u.StopsGroup(g.ID) {
			return fmt.Errorf("node %s holds the lease while the data is converted", g.Lease.Holder)
		}
		if s.IsPassive(s.Nodes[g.Lease.Holder]) && !g.Lease.Revoked {
			return fmt.Errorf("node %s holds the lease at the standby site", g.Lease.Holder)
		}
		if g.Lost {
			return fmt.Errorf("node %s holds the lease, although the group's data was abandoned", g.Lease.Holder)
		}
		if g.Lease.Epoch != g.Epoch {
			return fmt.Errorf("the lease has epoch %s, but the group has epoch %s", g.Lease.Epoch, g.Epoch)
		}
		if g.Lease.Early && !g.Lease.Revoked {
			return fmt.Errorf("the lease of epoch %s allows an early failover, but is not revoked", g.Lease.Epoch)
		}
		if g.Sync.Target().Has(g.Lease.Holder) {
			return fmt.Errorf("primary %s is its own synchronous standby", g.Lease.Holder)
		}
	}
	if g.Op.BlocksClients() && g.Op.Epoch != g.Epoch {
		return fmt.Errorf("a %s that started in epoch %s is still in progress in epoch %s",
			g.Op.Kind, g.Op.Epoch, g.Epoch)
	}
	if g.Eligible != nil && !g.MayHoldLease(g.LastHolder) {
		return fmt.Errorf("node %s was granted the lease, but is not a failover candidate", g.LastHolder)
	}
	for i, gr := range g.Grants {
		if i > 0 && !g.Grants[i-1].Epoch.Less(gr.Epoch) {
			return fmt.Errorf("the lease history is out of order at epoch %s", gr.Epoch)
		}
	}
	if g.SystemID != "" && len(g.Sync.Sets) == 0 {
		return fmt.Errorf("the group is initialized, but has no synchronous set")
	}
	return nil
}
