package fsm

import (
	"slices"
	"strconv"
	"strings"
)

// IsReplicaWALLevel reports whether a value of wal_level is replica, or one of its former spellings.
func IsReplicaWALLevel(value string) bool {
	return slices.Contains([]string{"replica", "hot_standby", "archive"}, strings.ToLower(value))
}

// ComputeReplicationLimit returns the lowest value of a parameter, max_wal_senders or max_replication_slots, that
// suffices for a group. Each standby and each permanent slot needs one of both. One more is reserved for a clone, and
// two for a shard move. The retention slot needs no sender.
func ComputeReplicationLimit(parameter string, members, permanentSlots int, usesCitus bool) int {
	required := members + permanentSlots
	if parameter == "max_replication_slots" && NeedsRetentionSlot(members) {
		required++
	}
	if usesCitus {
		required += 2
	}
	return required
}

// NeedsRetentionSlot reports whether each server of a group has a slot that retains WAL for absent or lagging members.
// Only a third member can fall behind while the primary changes from one member to another.
func NeedsRetentionSlot(members int) bool { return members > 2 }

// shortage describes a parameter whose value on one node is too low for the node's group.
type shortage struct {
	parameter, value, required string
	deficit                    int
}

// listShortages returns the parameters that an operator has set too low for the members and permanent slots of the
// node's group. Standbys have the same needs as the primary, because they may be promoted.
func (s *State) listShortages(n Node) (found []shortage) {
	if n.IsArbiter() {
		return nil
	}
	var permanent, logical int
	for _, slot := range s.Groups[n.Group].Slots {
		if slot.Dropped {
			continue
		}
		permanent++
		if slot.Type == Logical {
			logical++
		}
	}
	if logical > 0 && IsReplicaWALLevel(s.findParameter(n, "wal_level")) {
		found = append(found, shortage{"wal_level", "replica", "logical", logical})
	}
	for _, name := range []string{"max_wal_senders", "max_replication_slots"} {
		value, err := strconv.Atoi(s.findParameter(n, name))
		if err != nil {
			continue
		}
		required := ComputeReplicationLimit(name, len(s.Members(n.Group)), permanent, s.Cluster.Settings.Citus)
		if value < required {
			found = append(found, shortage{name, strconv.Itoa(value), strconv.Itoa(required), required - value})
		}
	}
	return found
}

// findParameter returns the value that an operator has set for a node, or "". It ignores trials, because the end of a
// trial must never be refused.
func (s *State) findParameter(n Node, name string) string {
	for _, scope := range slices.Backward(ScopesOf(n)) {
		if value, ok := s.Cluster.Parameters.Scopes[scope].Values[name]; ok && !scope.IsTrial() {
			return value
		}
	}
	return ""
}

// checkShortages refuses a join, a new slot or a change of parameters if it causes or increases a shortage.
func checkShortages(before *State, e transition, cmd Command) Result {
	switch cmd.(type) {
	case Bootstrap, Join, ParametersPut, SlotPut, ConfigChange, TakeoverMove:
	default:
		return done
	}
	for _, id := range e.NodeIDs() {
		n := e.Nodes[id]
		for _, x := range e.listShortages(n) {
			if !slices.ContainsFunc(before.listShortages(n), func(old shortage) bool {
				return old.parameter == x.parameter && old.deficit >= x.deficit
			}) {
				return refuse("%s = %s on node %s is too low for the members and permanent slots that %s would have:"+
					"\nHINT: set it to at least %s", x.parameter, x.value, n.Name, e.Label(n.Group), x.required)
			}
		}
	}
	return done
}
