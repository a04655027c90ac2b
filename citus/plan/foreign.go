package plan

import (
	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Member identifies a node of the cluster by its name and group.
type Member struct {
	Name  string
	Group fsm.GroupID
}

// standbysByAddr returns the cluster's standbys, keyed by PostgreSQL address, or nil if there are none. Every database
// node that does not hold its group's lease counts as a standby.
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

// checkForeignRow reports a row of the coordinator's pg_dist_node that Matriarch did not create, such as the row of a
// Citus clone. It returns false if Matriarch manages the row.
func checkForeignRow(want Wanted, r Row) (Finding, bool) {
	_, managed := want.Primaries[r.Group]
	managed = managed || want.IsRetired(r.Group) || want.Origin.AwaitsGroup(r.Group)
	member, isMember := want.Standbys[r.Addr]
	code := ForeignSecondary
	switch {
	case r.Clone && isMember:
		return MemberIsClone.With(r.NodeID, member.Name, member.Group, coded.Host(r.Addr.Host),
			coded.Port(r.Addr.Port)), true
	case managed:
		return Finding{}, false
	case isMember && r.IsPrimary():
		return MemberHasShards.With(r.NodeID, member.Name, member.Group, OtherGroup(r.Group)), true
	case r.Clone:
		code = ForeignClone
	case r.IsPrimary():
		code = ForeignPrimary
	}
	return code.With(r.NodeID, r.Addr, r.Group, coded.Host(r.Addr.Host), coded.Port(r.Addr.Port)), true
}
