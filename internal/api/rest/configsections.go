package rest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
)

// patroniSlot is one permanent replication slot in the section "slots" of Patroni's configuration.
type patroniSlot struct {
	Database string       `json:"database,omitempty"`
	Plugin   string       `json:"plugin,omitempty"`
	Type     fsm.SlotType `json:"type"`
}

func slotsView(g fsm.Group) map[string]any {
	out := map[string]any{}
	for _, s := range g.Slots {
		if !s.Dropped {
			out[s.Name] = patroniSlot{s.Database, s.Plugin, s.Type}
		}
	}
	return out
}

// parameterScope returns the set of servers whose PostgreSQL parameters a request to /config changes. That is normally
// the node's group. If the cluster has only one group, the scope is the whole cluster, as with 'matriarch config set'.
// But if that group has parameters of its own, the scope stays the group, because they would override a cluster-wide
// change.
func parameterScope(s *fsm.State, n fsm.Node) fsm.Scope {
	group := fsm.GroupScope(n.Group)
	if len(s.Groups) == 1 && s.Cluster.Parameters.Scopes[group].Equal(fsm.Parameters{}) {
		return fsm.ClusterScope
	}
	return group
}

// effectiveParameters returns the PostgreSQL parameters that the replicated state sets for a node, merged from the
// cluster's, the group's and the node's own.
func effectiveParameters(s *fsm.State, id fsm.NodeID) fsm.Parameters {
	return s.ParametersOf(id, s.RevisionOf(id))
}

func postgresqlView(p fsm.Parameters) map[string]any {
	values := map[string]any{}
	for name, v := range p.Values {
		values[name] = v
	}
	out := map[string]any{"parameters": values}
	if len(p.HBA) > 0 {
		out["pg_hba"] = p.HBA
	}
	if len(p.Ident) > 0 {
		out["pg_ident"] = p.Ident
	}
	return out
}

// buildParameterCommands returns the Raft command that applies v, the section "postgresql" of a request, or no command
// if nothing changes. A JSON null removes a parameter. A list replaces the current lines of pg_hba.conf or
// pg_ident.conf.
func buildParameterCommands(s *fsm.State, n fsm.Node, v any, by fsm.Author) ([]fsm.ParametersPut, error) {
	if v == nil {
		v = map[string]any{"parameters": nil, "pg_hba": nil, "pg_ident": nil}
	}
	section, err := parseObject("postgresql", v)
	if err != nil {
		return nil, err
	}
	scope := parameterScope(s, n)
	old, effective := s.Cluster.Parameters.Scopes[scope], effectiveParameters(s, n.ID)
	next := fsm.Parameters{Values: map[string]string{}, HBA: old.HBA, Ident: old.Ident}
	maps.Copy(next.Values, old.Values)
	var errs []error
	for _, k := range slices.Sorted(maps.Keys(section)) {
		var err error
		switch {
		case slices.Contains(ignoredKeys, k):
		case k == "parameters":
			err = mergeParameters(next.Values, effective.Values, section[k])
		case k == "pg_hba":
			next.HBA, err = parseLines(k, section[k], old.HBA, effective.HBA)
		case k == "pg_ident":
			next.Ident, err = parseLines(k, section[k], old.Ident, effective.Ident)
		default:
			err = badRequestf("unknown key postgresql.%s: use parameters, pg_hba or pg_ident", k)
		}
		errs = append(errs, err)
	}
	err = errlist.Join(errs...)
	if next.Equal(old) {
		return nil, err
	}
	return []fsm.ParametersPut{{Scope: scope, Base: s.Cluster.Parameters.Revision, Parameters: next, By: by}}, err
}

// mergeParameters copies the parameters from v, the section "postgresql.parameters" of a request, into the first map.
// The second map holds the values that are currently in effect, including those set for the whole cluster. A parameter
// that already has the requested value there is skipped.
func mergeParameters(values, effective map[string]string, v any) error {
	section, err := parseObject("postgresql.parameters", v)
	if v == nil {
		clear(values)
	}
	errs := []error{err}
	for _, key := range slices.Sorted(maps.Keys(section)) {
		name, value := strings.ToLower(key), section[key]
		_, isInScope := values[name]
		current, isSet := effective[name]
		switch text, err := parseScalar(key, value); {
		case value == nil && isSet && !isInScope:
			errs = append(errs, badRequestf("cannot remove parameter %s, because it is set at another level (such as "+
				"the cluster or a node): 'matriarch config show' shows where, and 'matriarch config set -p "+
				"%[1]s=null' removes it", name))
		case value == nil:
			delete(values, name)
		case err != nil:
			errs = append(errs, err)
		case !isSet || current != text:
			values[name] = text
		}
	}
	return errlist.Join(errs...)
}

// parseLines converts the JSON list v to lines of pg_hba.conf or pg_ident.conf. If these lines are already in effect
// (they equal the list effective), parseLines returns the list old, so that the request changes nothing.
func parseLines(name string, v any, old, effective []string) (lines []string, _ error) {
	items, isList := v.([]any)
	for _, item := range items {
		if line, ok := item.(string); ok {
			lines = append(lines, line)
		}
	}
	if !isList && v != nil || len(lines) < len(items) {
		return old, badRequestf("postgresql.%s must be an array of strings", name)
	}
	if slices.Equal(lines, effective) {
		return old, nil
	}
	return lines, nil
}

// buildSlotCommands returns the Raft commands that apply v, the section "slots" of a request. A listed slot becomes a
// permanent replication slot of the group, and a slot whose value is null is dropped.
func buildSlotCommands(g fsm.Group, v any) (puts []fsm.SlotPut, drops []fsm.SlotDrop, err error) {
	section, err := parseObject("slots", v)
	present, errs := slotsView(g), []error{err}
	if v == nil {
		section = map[string]any{}
		nullMissingKeys(section, present)
	}
	for _, name := range slices.Sorted(maps.Keys(section)) {
		var want patroniSlot
		b, _ := json.Marshal(section[name])
		if err := decodeBody(b, &want); err != nil {
			errs = append(errs, fmt.Errorf("slots.%s: %w", name, err))
			continue
		}
		want.Type = cmp.Or(want.Type, fsm.Physical)
		switch {
		case section[name] != nil && present[name] != want:
			slot := fsm.Slot{Name: name, Type: want.Type, Database: want.Database, Plugin: want.Plugin}
			puts = append(puts, fsm.SlotPut{Group: g.ID, Slot: slot})
		case section[name] == nil && present[name] != nil:
			drops = append(drops, fsm.SlotDrop{Group: g.ID, Name: name})
		}
	}
	return puts, drops, errlist.Join(errs...)
}
