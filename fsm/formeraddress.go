package fsm

import (
	"maps"
	"slices"
)

func init() {
	register(keepText, FormerAddressesSettle{})
}

// formerAddressProtocol is the protocol version from which the state records Group.FormerAddresses.
const formerAddressProtocol = 4

// recordFormerAddress records that a member of a Citus group no longer has the PostgreSQL address in n.
func (e transition) recordFormerAddress(n Node) {
	if !e.Cluster.Settings.Citus || e.Cluster.ActiveProtocol < formerAddressProtocol || n.IsArbiter() {
		return
	}
	g := e.Groups[n.Group]
	g.FormerAddresses = cloneWith(g.FormerAddresses, n.Postgres, e.index)
	e.Groups[n.Group] = g
}

// settledAddress replaces the index in Group.FormerAddresses once the coordinator no longer lists the address. The
// address stays recorded, because a standby that had not received the correction may still list it.
const settledAddress = 0

// HasOtherGroupsAddress reports whether the coordinator may still list the address of n for another group.
func (s *State) HasOtherGroupsAddress(n Node) bool {
	return slices.ContainsFunc(s.GroupIDs(), func(id GroupID) bool {
		return id != n.Group && s.Groups[id].FormerAddresses[n.Postgres] != settledAddress
	})
}

// HasUnsettledAddresses reports whether the coordinator may still list a former address of the group.
func (g Group) HasUnsettledAddresses() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(g.FormerAddresses)), func(index uint64) bool {
		return index != settledAddress
	})
}

// HasPassedToOtherGroup reports whether a former address of the group now belongs to a node of another group.
func (s *State) HasPassedToOtherGroup(id GroupID, address string) bool {
	_, wasOwn := s.Groups[id].FormerAddresses[address]
	return wasOwn && slices.ContainsFunc(s.Servers(), func(n Node) bool {
		return n.Postgres == address && n.Group != id
	})
}

// ListPassedAddresses returns the addresses for which HasPassedToOtherGroup is true, in no particular order.
func (s *State) ListPassedAddresses() (passed []string) {
	for id, g := range s.Groups {
		for address := range g.FormerAddresses {
			if s.HasPassedToOtherGroup(id, address) {
				passed = append(passed, address)
			}
		}
	}
	return passed
}

// FormerAddressesSettle is the command with which the Raft leader records that the coordinator's pg_dist_node lists no
// former address any more.
type FormerAddressesSettle struct {
	// Through is the index of the state that the leader has compared with pg_dist_node. Later moves stay unsettled.
	Through uint64 `json:"through"`
}

// Kind implements Command.
func (FormerAddressesSettle) Kind() string { return "former_addresses_settle" }

func (FormerAddressesSettle) since() int { return formerAddressProtocol }

func (c FormerAddressesSettle) apply(e transition) Result {
	for id, g := range e.Groups {
		for address, index := range g.FormerAddresses {
			if index <= c.Through {
				g.FormerAddresses = cloneWith(g.FormerAddresses, address, settledAddress)
			}
		}
		e.Groups[id] = g
	}
	return done
}
