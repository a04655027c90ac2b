package fsm

import "slices"

// Has reports whether commits may wait for a member: it is in one of the pairs in force.
func (s Sync) Has(n NodeID) bool {
	return slices.ContainsFunc(s.Pairs, func(p Pair) bool { return p.Has(n) })
}

// ArchiveOnly reports whether a standby gets its WAL from the archive alone. It streams for as long as commits may wait for it.
func (g Group) ArchiveOnly(n Node) bool {
	return n.Tags.NoStream && g.Lease.Holder != n.ID && !g.Sync.Has(n.ID)
}
