package takeover

import (
	"maps"
	"slices"

	"matriarch/fsm"
)

// This file stores the parameters and access rules of the surveyed servers in as few scopes as possible. Every server
// keeps its effective values.

type scopes = map[fsm.Scope]fsm.Parameters

// perGroupParameters must differ between the groups of a Citus cluster, so a new group must not inherit them.
var perGroupParameters = []string{"archive_command", "restore_command", "cluster_name"}

// shareInGroup fills the scopes of one group and of its members. All members get the primary's access rules.
func shareInGroup(all scopes, members Surveys, primary Survey) {
	narrow := []fsm.Scope{fsm.NodeScope(primary.Node.ID)}
	for _, m := range members.Select(func(m Survey) bool { return m.ServerError == "" }) {
		scope := fsm.NodeScope(m.Node.ID)
		all[scope] = fsm.Parameters{
			Values: maps.Clone(m.Parameters.Values), HBA: primary.Parameters.HBA, Ident: m.Parameters.Ident,
		}
		if m.Node.ID != primary.Node.ID {
			narrow = append(narrow, scope)
		}
	}
	moveShared(all, fsm.GroupScope(primary.Node.Group), narrow, nil)
}

// shareBetweenGroups moves the parameters that all workers set into their scope, and those that all groups set into the
// cluster's. The first group is the coordinator.
func shareBetweenGroups(all scopes, groups []fsm.GroupID, usesCitus bool) {
	var except []string
	if usesCitus {
		except = perGroupParameters
	}
	var workers []fsm.Scope
	for _, id := range groups[1:] {
		workers = append(workers, fsm.GroupScope(id))
	}
	narrow := []fsm.Scope{fsm.GroupScope(0)}
	if len(workers) > 0 {
		moveShared(all, fsm.WorkersScope, workers, except)
		narrow = append(narrow, fsm.WorkersScope)
	}
	moveShared(all, fsm.ClusterScope, narrow, except)
}

// moveShared gives the wide scope the first narrow scope's value of each parameter that all narrow scopes set, and its
// access rules. The narrow scopes keep only what differs. The parameters in except are not moved.
func moveShared(all scopes, wide fsm.Scope, narrow []fsm.Scope, except []string) {
	shared := all[narrow[0]]
	shared.Values = maps.Clone(shared.Values)
	for _, scope := range narrow {
		maps.DeleteFunc(shared.Values, func(name, _ string) bool {
			_, isSet := all[scope].Values[name]
			return !isSet || slices.Contains(except, name)
		})
		if !haveSameRules(all[scope].Ident, shared.Ident) { // A scope without mappings would inherit them.
			shared.Ident = nil
		}
	}
	for _, scope := range narrow {
		own := all[scope]
		maps.DeleteFunc(own.Values, func(name, value string) bool {
			common, isCommon := shared.Values[name]
			return isCommon && value == common
		})
		if haveSameRules(own.HBA, shared.HBA) {
			own.HBA = nil
		}
		if shared.Ident != nil {
			own.Ident = nil
		}
		all[scope] = own
		if own.Equal(fsm.Parameters{}) {
			delete(all, scope)
		}
	}
	all[wide] = shared
}
