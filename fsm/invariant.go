package fsm

import "fmt"

// CheckInvariants returns an error if the state next violates an invariant, either by itself or as the successor of the
// state prev. The package documentation lists the main invariants.
func CheckInvariants(prev, next *State) error {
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
			return fmt.Errorf("group %d: epoch fell from %s to %s", id, p.Epoch, g.Epoch)
		case p.HasHolder() && g.HasHolder() && p.Lease.Epoch != g.Lease.Epoch && !p.Lease.Early:
			return fmt.Errorf("group %d: lease went from epoch %s to %s without being free",
				id, p.Lease.Epoch, g.Lease.Epoch)
		case p.HasHolder() && g.HasHolder() && p.Lease.Epoch == g.Lease.Epoch &&
			(p.Lease.Holder != g.Lease.Holder || p.Lease.Instance != g.Lease.Instance && p.Maintenance == nil):
			return fmt.Errorf("group %d: epoch %s changed hands", id, g.Lease.Epoch)
		case p.Maintenance != nil && g.Maintenance != nil && p.Lease != g.Lease:
			return fmt.Errorf("group %d: the lease changed during maintenance", id)
		case p.SystemID != "" && p.SystemID != g.SystemID:
			return fmt.Errorf("group %d: system identifier changed", id)
		}
	}
	if pausing > 1 {
		return fmt.Errorf("%d operations may pause the cluster, not one", pausing)
	}
	return nil
}

func checkGroupInvariants(s *State, g Group) error {
	if g.HasHolder() {
		if n, ok := s.Nodes[g.Lease.Holder]; !ok || n.Group != g.ID {
			return fmt.Errorf("holder %s is not a member", g.Lease.Holder)
		}
		if g.Lease.Epoch != g.Epoch {
			return fmt.Errorf("lease has epoch %s, group %s", g.Lease.Epoch, g.Epoch)
		}
		if g.Lease.Early && !g.Lease.Revoked {
			return fmt.Errorf("epoch %s may be followed early, but is not revoked", g.Lease.Epoch)
		}
		if g.Sync.Target().Has(g.Lease.Holder) {
			return fmt.Errorf("holder %s is in its own synchronous set", g.Lease.Holder)
		}
	}
	if g.Op.BlocksClients() && g.Op.Epoch != g.Epoch {
		return fmt.Errorf("a %s of epoch %s is left in epoch %s", g.Op.Kind, g.Op.Epoch, g.Epoch)
	}
	if g.Eligible != nil && !g.MayHoldLease(g.LastHolder) {
		return fmt.Errorf("%s was granted the lease, but is not eligible", g.LastHolder)
	}
	for i, gr := range g.Grants {
		if i > 0 && !g.Grants[i-1].Epoch.Less(gr.Epoch) {
			return fmt.Errorf("grants out of order at epoch %s", gr.Epoch)
		}
	}
	if g.SystemID != "" && len(g.Sync.Sets) == 0 {
		return fmt.Errorf("initialised without a synchronous pair")
	}
	return nil
}
