package plan

import (
	"maps"
	"slices"

	"matriarch/fsm"
)

// diffCoordinator corrects the coordinator's rows: first their roles and states, then their addresses.
func (d *differ) diffCoordinator() {
	c, ok := d.usable(0)
	if !ok || c.LocalGroup != 0 {
		return
	}
	d.final = append([]Row{}, c.Rows...)
	d.restoreDeletedRows()
	d.repairRoles()
	for _, m := range orderMoves(d.final, d.targets()) {
		i := d.index(m.id)
		if g := d.final[i].Group; g == 0 {
			d.add(UpdateRow{Node: 0, NodeID: m.id, From: m.from, To: m.to})
		} else {
			d.add(UpdateNode{NodeID: m.id, Group: g, From: m.from, To: m.to})
		}
		d.final[i].Addr = m.to
		d.changed = true
	}
}

func (d *differ) index(id int) int {
	return slices.IndexFunc(d.final, func(r Row) bool { return r.NodeID == id })
}

// restoreDeletedRows restores a deleted primary row from another worker's copy, because a new row would get another
// nodeid. It ignores the copy on the group's own primary, which survives a deliberate removal.
func (d *differ) restoreDeletedRows() {
	if len(d.final) == 0 {
		return
	}
	for _, g := range d.want.Groups() {
		if _, has := findPrimaryRow(d.final, g); has || d.want.IsRetired(g) {
			continue
		}
		for _, of := range d.want.Groups() {
			own, member := (Actual{Rows: d.final}).PrimaryRow(of)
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

// restoreRow restores a row and reports whether that was possible. A worker is restored as inactive: it has missed
// changes of the metadata, and its activation copies them.
func (d *differ) restoreRow(r Row) bool {
	r.Active, r.Synced = r.Group == 0, r.Group == 0
	if i := d.index(r.NodeID); i >= 0 {
		was := d.final[i]
		if _, known := d.want.Primaries[was.Group]; known {
			return false
		}
		r.Addr, r.Rack, r.TakesShards = was.Addr, was.Rack, was.TakesShards
		d.final[i], d.changed = r, true
		d.add(FixRow{Was: was, Row: r})
		return true
	}
	if !d.isFree(r.Addr) {
		return false
	}
	d.final, d.changed = append(d.final, r), true
	d.add(CopyRow{Node: 0, Row: r})
	return true
}

// repairRoles corrects the role and state of the rows of managed groups. It notes inactive worker primaries for
// activation, because they may have missed changes of the metadata.
func (d *differ) repairRoles() {
	was := slices.Clone(d.final)
	for i := range d.final {
		r := &d.final[i]
		if _, known := d.want.Primaries[r.Group]; !known || r.Clone || d.want.IsRetired(r.Group) {
			continue
		}
		first, _ := findPrimaryRow(was, r.Group)
		switch {
		case r.NodeID != first.NodeID:
			r.Role, r.Active = RoleSecondary, true
		case r.Group == 0:
			r.Role, r.Cluster, r.Active, r.HasMetadata = RolePrimary, DefaultCluster, true, true
			r.Synced = true // Citus never synchronizes the coordinator, so it would never set the flag.
		default:
			r.Role, r.Cluster = RolePrimary, DefaultCluster
		}
	}
	for id, s := range d.assignAllSecondaries() {
		d.final[d.index(id)].Cluster = s.NodeCluster
	}
	for _, demoted := range []bool{true, false} { // a group never has two primaries
		for i, r := range d.final {
			if r != was[i] && demoted == !r.IsPrimary() {
				d.add(FixRow{Was: was[i], Row: r})
				d.changed = true
			}
		}
	}
	for _, r := range d.final {
		if r.IsPrimary() && r.Group != 0 && (!r.Active || !r.HasMetadata) && !d.want.IsRetired(r.Group) {
			d.inactive = append(d.inactive, r)
		}
	}
}

// findPrimaryRow finds the row of a group's primary, even if a user has changed its role. Only a worker's primary has
// metadata, and a primary is registered before its secondaries.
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

// assignAllSecondaries maps the nodeid of each secondary row to a standby. It skips groups without a primary.
func (d *differ) assignAllSecondaries() map[int]Secondary {
	out := map[int]Secondary{}
	for _, g := range d.want.Groups() {
		if d.want.Primaries[g].Addr.IsZero() || d.want.IsRetired(g) {
			continue
		}
		var rows []Row
		for _, r := range d.final {
			if r.Group == g && r.isSecondary() {
				rows = append(rows, r)
			}
		}
		maps.Copy(out, assignSecondaries(rows, d.want.Secondaries[g]))
	}
	return out
}

// targets returns the wanted address of each of the coordinator's rows, by nodeid.
func (d *differ) targets() map[int]Addr {
	t := d.primaryTargets(d.final)
	taken := map[Addr]bool{}
	for _, a := range t {
		taken[a] = true
	}
	for _, r := range d.final {
		// The address of a promoted clone is the only link between its shards and the member that has them.
		_, managed := d.want.Primaries[r.Group]
		if _, isMember := d.want.Standbys[r.Addr]; isMember && r.IsPrimary() && !managed {
			taken[r.Addr] = true
		}
	}
	standbys := d.assignAllSecondaries()
	for _, r := range d.final {
		if s, ok := standbys[r.NodeID]; ok && !taken[s.Addr] {
			t[r.NodeID], taken[s.Addr] = s.Addr, true
		}
	}
	return t
}

// isSurplus reports whether a secondary row has no standby. It is false in a group without a primary.
func (d *differ) isSurplus(r Row) bool {
	p, known := d.want.Primaries[r.Group]
	_, assigned := d.assignAllSecondaries()[r.NodeID]
	return known && !p.Addr.IsZero() && r.isSecondary() && !assigned
}

// addSecondaries registers the standbys that have no row, in groups that are registered themselves.
func (d *differ) addSecondaries() {
	for _, g := range d.want.Groups() {
		first, ok := Actual{Rows: d.final}.PrimaryRow(g)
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
