package plan

import (
	"maps"
	"slices"

	"matriarch/fsm"
)

// diffCoordinator plans the corrections of the coordinator's pg_dist_node: first roles and states, then addresses.
func (d *differ) diffCoordinator() {
	c, ok := d.usable(0)
	if !ok || c.LocalGroup != 0 {
		return
	}
	d.coordinatorRows = append([]Row{}, c.Rows...)
	d.restoreDeletedRows()
	d.repairRoles()
	for _, m := range orderMoves(d.coordinatorRows, d.wantedAddresses()) {
		i := d.index(m.id)
		// The library's citus_update_node is not safe on the catalog of another version.
		if g := d.coordinatorRows[i].Group; g == 0 || c.HasVersionMismatch() {
			d.add(UpdateRow{Node: 0, NodeID: m.id, From: m.from, To: m.to})
		} else {
			d.add(UpdateNode{NodeID: m.id, Group: g, From: m.from, To: m.to})
		}
		d.coordinatorRows[i].Addr = m.to
		d.changed = true
	}
}

func (d *differ) index(id int) int {
	return slices.IndexFunc(d.coordinatorRows, func(r Row) bool { return r.NodeID == id })
}

// restoreDeletedRows plans to put back each primary's row that a user has deleted from the coordinator's pg_dist_node.
// It copies the row from a worker's pg_dist_node, because registering the node again would assign a different nodeid.
// The worker must belong to another group than the row: a deliberately removed node keeps its own row, so that copy
// does not show that the deletion was an accident.
func (d *differ) restoreDeletedRows() {
	if len(d.coordinatorRows) == 0 {
		return
	}
	for _, g := range d.want.Groups() {
		if _, has := findPrimaryRow(d.coordinatorRows, g); has || d.want.IsRetired(g) {
			continue
		}
		for _, of := range d.want.Groups() {
			own, member := (Actual{Rows: d.coordinatorRows}).PrimaryRow(of)
			w, ok := d.usable(of)
			r, has := w.PrimaryRow(g)
			if of == 0 || of == g || !ok || !member || !own.HasMetadata || w.LocalGroup != of || !has {
				continue
			}
			if d.restoreRow(r) {
				break
			}
		}
	}
}

// restoreRow plans to put the deleted row r back into the coordinator's pg_dist_node. It returns false if another row
// has taken the nodeid or the address. A worker's row is restored as inactive, because the worker has missed metadata
// changes in the meantime. Citus sends these changes when a later step activates the worker.
func (d *differ) restoreRow(r Row) bool {
	r.Active, r.Synced = r.Group == 0, r.Group == 0
	if i := d.index(r.NodeID); i >= 0 {
		was := d.coordinatorRows[i]
		if _, known := d.want.Primaries[was.Group]; known {
			return false
		}
		r.Addr = was.Addr
		r.Rack = was.Rack
		r.TakesShards = was.TakesShards
		d.coordinatorRows[i], d.changed = r, true
		d.add(FixRow{Was: was, Row: r})
		return true
	}
	if !d.isFree(r.Addr) {
		return false
	}
	d.coordinatorRows, d.changed = append(d.coordinatorRows, r), true
	d.add(CopyRow{Node: 0, Row: r})
	return true
}

// repairRoles plans to correct the columns noderole, nodecluster and isactive in the coordinator's pg_dist_node, for
// the groups that Matriarch manages. An inactive worker primary may have missed metadata changes, so repairRoles does
// not simply set its flag. It adds the row to d.inactive, for a full activation by Citus.
func (d *differ) repairRoles() {
	was := slices.Clone(d.coordinatorRows)
	for i := range d.coordinatorRows {
		r := &d.coordinatorRows[i]
		if _, known := d.want.Primaries[r.Group]; !known || r.Clone || d.want.IsRetired(r.Group) {
			continue
		}
		first, _ := findPrimaryRow(was, r.Group)
		switch {
		case r.NodeID != first.NodeID:
			r.Role, r.Active = RoleSecondary, true
		case r.Group == 0:
			r.Role = RolePrimary
			r.Cluster = DefaultCluster
			r.Active = true
			r.HasMetadata = true
			r.Synced = true // Citus never synchronizes the coordinator, so it would never set the flag.
		default:
			r.Role, r.Cluster = RolePrimary, DefaultCluster
		}
	}
	for id, s := range d.assignAllSecondaries() {
		d.coordinatorRows[d.index(id)].Cluster = s.NodeCluster
	}
	for _, demoted := range []bool{true, false} { // Demote first, so that a group never has two primaries.
		for i, r := range d.coordinatorRows {
			if r != was[i] && demoted == !r.IsPrimary() {
				d.add(FixRow{Was: was[i], Row: r})
				d.changed = true
			}
		}
	}
	for _, r := range d.coordinatorRows {
		if r.IsPrimary() && r.Group != 0 && (!r.Active || !r.HasMetadata) && !d.want.IsRetired(r.Group) {
			d.inactive = append(d.inactive, r)
		}
	}
}

// findPrimaryRow finds the pg_dist_node row of a group's primary, even if a user has changed the row's noderole. It
// relies on two facts: among a worker group's rows only the primary's has hasmetadata set, and a primary gets a lower
// nodeid than its secondaries.
func findPrimaryRow(rows []Row, g fsm.GroupID) (Row, bool) {
	var best Row
	rank := 0
	for _, r := range rows {
		if r.Group != g || r.Clone {
			continue
		}
		n := 1
		if g != 0 && r.HasMetadata {
			n += 4
		}
		if r.IsPrimary() {
			n += 3
		}
		if n > rank || n == rank && r.NodeID < best.NodeID {
			best, rank = r, n
		}
	}
	return best, rank > 0
}

// assignAllSecondaries returns, by nodeid, the standby that each secondary row of pg_dist_node should name. It skips
// groups without a primary.
func (d *differ) assignAllSecondaries() map[int]Secondary {
	out := map[int]Secondary{}
	for _, g := range d.want.Groups() {
		if d.want.Primaries[g].Addr.IsZero() || d.want.IsRetired(g) {
			continue
		}
		var rows []Row
		for _, r := range d.coordinatorRows {
			if r.Group == g && r.isSecondary() {
				rows = append(rows, r)
			}
		}
		maps.Copy(out, assignSecondaries(rows, d.want.Secondaries[g]))
	}
	return out
}

// wantedAddresses returns, by nodeid, the address that each row of the coordinator's pg_dist_node should have.
func (d *differ) wantedAddresses() map[int]Addr {
	t := d.primaryTargets(d.coordinatorRows)
	taken := map[Addr]bool{}
	for _, a := range t {
		taken[a] = true
	}
	for _, r := range d.coordinatorRows {
		// Never take the address away from the row of a promoted Citus clone. That address is the only link between the
		// clone's shards and the member that stores them.
		_, managed := d.want.Primaries[r.Group]
		if _, isMember := d.want.Standbys[r.Addr]; isMember && r.IsPrimary() && !managed {
			taken[r.Addr] = true
		}
	}
	standbys := d.assignAllSecondaries()
	for _, r := range d.coordinatorRows {
		if s, ok := standbys[r.NodeID]; ok && !taken[s.Addr] {
			t[r.NodeID], taken[s.Addr] = s.Addr, true
		}
	}
	return t
}

// isSurplus reports whether r is a standby's row in pg_dist_node that should be removed, because its group has more
// such rows than usable standbys. While the group has no primary, its rows are left alone and the result is false.
func (d *differ) isSurplus(r Row) bool {
	p, known := d.want.Primaries[r.Group]
	_, assigned := d.assignAllSecondaries()[r.NodeID]
	return known && !p.Addr.IsZero() && r.isSecondary() && !assigned
}

// addSecondaries plans to register the standbys that have no pg_dist_node row yet, if their group's primary is
// registered.
func (d *differ) addSecondaries() {
	for _, g := range d.want.Groups() {
		first, ok := Actual{Rows: d.coordinatorRows}.PrimaryRow(g)
		if p := d.want.Primaries[g]; !ok || p.Addr.IsZero() || first.Addr != p.Addr || d.want.IsRetired(g) {
			continue
		}
		for _, s := range d.want.Secondaries[g] {
			if s.Availability == Serving && d.isFree(s.Addr) {
				d.add(AddSecondary{Group: g, Addr: s.Addr, NodeCluster: s.NodeCluster})
			}
		}
	}
}
