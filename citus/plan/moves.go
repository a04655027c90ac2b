package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// move gives one row another address.
type move struct {
	id       int
	from, to Addr
}

// mover orders changes of address so that no two rows ever share one.
type mover struct {
	rows   map[int]Row
	at     map[int]Addr // present addresses
	target map[int]Addr // where rows have to go
	out    []move
}

// orderMoves returns the changes that bring each row to its target, in an order in which no two rows ever share an
// address. Targets must be distinct.
//
// A row without a target stays, unless it has another row's target. It then takes the address that the other row
// leaves, if both are in the same group, or else an unreachable placeholder.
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

// makeRoom moves the rows that have no target and occupy the target of another row.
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

// These prefixes begin unreachable placeholder host names.
const (
	movingPrefix = "matriarch-moving-" // while a cycle is resolved
	parkedPrefix = "matriarch-parked-" // until the row gets a target
)

// placeholderAddr returns an unreachable address that no row has.
func (m *mover) placeholderAddr(kind string, id int) Addr {
	a := Addr{Host: fmt.Sprint(kind, id), Port: m.rows[id].Addr.Port}
	for _, taken := m.occupant(a); taken; _, taken = m.occupant(a) {
		a.Host += "x"
	}
	return a
}

func (m *mover) step(id int, to Addr) {
	m.out = append(m.out, move{id: id, from: m.at[id], to: to})
	m.at[id] = to
}
