package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// move is a change of the address in one pg_dist_node row.
type move struct {
	id       int
	from, to Addr
}

// mover orders the address changes in pg_dist_node so that no two rows ever have the same address.
type mover struct {
	rows   map[int]Row
	at     map[int]Addr // the current address of each row, by nodeid
	target map[int]Addr // the wanted address of each row, by nodeid
	out    []move
}

// orderMoves returns the address changes that give each pg_dist_node row its address in target, which is keyed by
// nodeid. In the returned order, no two rows ever have the same address. The target addresses must be distinct.
//
// A row without a target keeps its address, unless another row needs that address. If both rows belong to one group,
// they swap addresses. Otherwise the displaced row gets an unreachable placeholder.
func orderMoves(rows []Row, target map[int]Addr) []move {
	m := mover{rows: map[int]Row{}, at: map[int]Addr{}, target: maps.Clone(target)}
	for _, r := range rows {
		m.rows[r.NodeID], m.at[r.NodeID] = r, r.Addr
	}
	m.makeRoom()
	for pending := m.pending(); len(pending) > 0; pending = m.pending() {
		free := slices.IndexFunc(pending, func(id int) bool { _, taken := m.occupant(m.target[id]); return !taken })
		if free >= 0 {
			m.step(pending[free], m.target[pending[free]])
			continue
		}
		// Only cycles are left, so one row gets a placeholder. Prefer a standby: each change of a primary's address
		// locks all of its shards.
		aside := slices.IndexFunc(pending, func(id int) bool { return !m.rows[id].IsPrimary() && m.canStepAside(id) })
		if aside < 0 {
			aside = slices.IndexFunc(pending, m.canStepAside)
		}
		m.step(pending[aside], m.placeholderAddr(movingPrefix, pending[aside]))
	}
	return m.out
}

func (m *mover) canStepAside(id int) bool { return !strings.HasPrefix(m.at[id].Host, movingPrefix) }

// makeRoom plans an extra move for each pg_dist_node row that needs no change itself, but has the host and port that
// another row must get. Two rows cannot have the same host and port.
func (m *mover) makeRoom() {
	for _, id := range slices.Sorted(maps.Keys(m.target)) {
		o, taken := m.occupant(m.target[id])
		if _, moves := m.target[o]; !taken || o == id || moves {
			continue
		}
		left := m.at[id]
		if m.rows[o].Group == m.rows[id].Group && !slices.Contains(slices.Collect(maps.Values(m.target)), left) {
			m.target[o] = left
			continue
		}
		m.step(o, m.placeholderAddr(parkedPrefix, o))
	}
}

func (m *mover) pending() []int {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.target)), func(id int) bool { return m.at[id] == m.target[id] })
}

func (m *mover) occupant(a Addr) (int, bool) {
	for id, at := range m.at {
		if at == a {
			return id, true
		}
	}
	return 0, false
}

// These prefixes begin the unreachable host names that a pg_dist_node row gets while its real address is needed by
// another row.
const (
	movingPrefix = "matriarch-moving-" // while a cycle is resolved
	parkedPrefix = "matriarch-parked-" // until the row gets a target
)

// placeholderAddr returns an unreachable, unused address for the pg_dist_node row with the given nodeid. The host name
// begins with prefix.
func (m *mover) placeholderAddr(prefix string, id int) Addr {
	a := Addr{Host: fmt.Sprint(prefix, id), Port: m.rows[id].Addr.Port}
	for _, taken := m.occupant(a); taken; _, taken = m.occupant(a) {
		a.Host += "x"
	}
	return a
}

func (m *mover) step(id int, to Addr) {
	m.out = append(m.out, move{id: id, from: m.at[id], to: to})
	m.at[id] = to
}
