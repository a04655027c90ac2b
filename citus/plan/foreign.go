package plan

import (
	"fmt"

	"matriarch/fsm"
)

// Member names a node of the cluster.
type Member struct {
	Name  string
	Group fsm.GroupID
}

// standbysByAddr returns the nodes with a PostgreSQL server that hold no lease, or nil if there are none.
func standbysByAddr(s *fsm.State) map[Addr]Member {
	holders := map[fsm.NodeID]bool{}
	for _, g := range s.Groups {
		holders[g.Lease.Holder] = true
	}
	var out map[Addr]Member
	for id, n := range s.Nodes {
		addr, err := ParseAddr(n.Postgres)
		if err != nil || holders[id] { // An arbiter has no address.
			continue
		}
		if out == nil {
			out = map[Addr]Member{}
		}
		out[addr] = Member{Name: n.Name, Group: n.Group}
	}
	return out
}

// describeForeignRow returns the problem that a row of the coordinator poses, or "" if Matriarch manages the row.
func describeForeignRow(want Wanted, r Row) string {
	_, managed := want.Primaries[r.Group]
	managed = managed || want.IsRetired(r.Group) || want.Origin.Awaits(r.Group)
	member, isMember := want.Standbys[r.Addr]
	args := fmt.Sprintf("('%s', %d)", r.Addr.Host, r.Addr.Port)
	switch {
	case r.Clone && isMember:
		return fmt.Sprintf("row %d registers %s, a member of group %d, as a Citus clone: do not promote it; "+
			"run SELECT citus_remove_clone_node%s on the coordinator", r.NodeID, member.Name, member.Group, args)
	case managed:
		return ""
	case isMember && r.IsPrimary():
		return fmt.Sprintf("row %d registers %s, a member of group %d, as the primary of group %d, so %[2]s may have "+
			"the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
			r.NodeID, member.Name, member.Group, r.Group)
	}
	hint := "remove it with citus_remove_node" + args
	if r.Clone {
		hint = "it is a Citus clone; remove it with citus_remove_clone_node" + args
	} else if r.IsPrimary() {
		hint = "move its shards away with citus_drain_node" + args + ", then " + hint
	}
	return fmt.Sprintf("row %d at %s belongs to group %d, which the cluster does not have: %s",
		r.NodeID, r.Addr, r.Group, hint)
}
