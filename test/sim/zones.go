package sim

import "matriarch/fsm"

// zone is empty unless the world has zones. Then a group of three has two members in zone a and one in zone b.
func (m *machine) zone() string {
	switch {
	case !m.w.zoned:
		return ""
	case m.name == "n3" || m.name == "n5":
		return "b"
	}
	return "a"
}

// excludedByZone reports whether a standby belongs outside the synchronous set, because enough of the set's members are
// in another zone than the primary. The mutex is held.
func (w *World) excludedByZone(standby *machine, g fsm.Group) bool {
	zone, elsewhere := w.byID(g.Lease.Holder).zone(), 0
	for _, id := range g.Sync.Target().S {
		if w.byID(id).zone() != zone {
			elsewhere++
		}
	}
	return standby.zone() == zone && elsewhere >= g.RequiredStandbys()
}
