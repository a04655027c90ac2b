package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
)

func slotsView(g fsm.Group) map[string]any {
	out := map[string]any{}
	for _, s := range g.Slots {
		if s.Dropped {
			continue
		}
		slot := map[string]any{"type": s.Type}
		if s.Type == fsm.Logical {
			slot["database"], slot["plugin"] = s.Database, s.Plugin
		}
		out[s.Name] = slot
	}
	return out
}

// parameterScope returns the scope that Patroni's parameters apply to, which is the node's group. In a cluster with one
// group it is all servers, as for 'matriarch config set', unless the group has parameters that would override those.
func parameterScope(s *fsm.State, n fsm.Node) fsm.Scope {
	group := fsm.OfGroup(n.Group)
	if len(s.Groups) == 1 && s.Cluster.Tuning.Scopes[group].Equal(fsm.Parameters{}) {
		return fsm.EveryServer
	}
	return group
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

// buildParameterCommands merges the section postgresql into the parameters of the node's scope. null removes a
// parameter, and a list replaces the present lines.
func buildParameterCommands(s *fsm.State, n fsm.Node, v any, by string) ([]fsm.Command, error) {
	if v == nil {
		v = map[string]any{"parameters": nil, "pg_hba": nil, "pg_ident": nil}
	}
	section, err := object("postgresql", v)
	if err != nil {
		return nil, err
	}
	scope := parameterScope(s, n)
	old, now := s.Cluster.Tuning.Scopes[scope], s.ParametersOf(n.ID, s.RevisionOf(n.ID))
	next := fsm.Parameters{Values: maps.Clone(old.Values), HBA: old.HBA, Ident: old.Ident}
	if next.Values == nil {
		next.Values = map[string]string{}
	}
	for _, k := range slices.Sorted(maps.Keys(section)) {
		switch {
		case slices.Contains(ignoredKeys, k):
		case k == "parameters":
			err = mergeParameters(next.Values, now.Values, section[k])
		case k == "pg_hba":
			next.HBA, err = parseLines(k, section[k], old.HBA, now.HBA)
		case k == "pg_ident":
			next.Ident, err = parseLines(k, section[k], old.Ident, now.Ident)
		default:
			err = badRequestf("postgresql.%s: there are parameters, pg_hba and pg_ident", k)
		}
		if err != nil {
			return nil, err
		}
	}
	if next.Equal(old) {
		return nil, nil
	}
	return []fsm.Command{
		fsm.ParametersPut{Scope: scope, Base: s.Cluster.Tuning.Revision, Parameters: next, By: by},
	}, nil
}

// mergeParameters skips values that are in force already, for instance through a wider scope.
func mergeParameters(into, now map[string]string, v any) error {
	section, err := object("postgresql.parameters", v)
	if err != nil {
		return err
	}
	if v == nil {
		clear(into)
	}
	for name, value := range section {
		low := strings.ToLower(name)
		if value == nil {
			_, here := into[low]
			if _, there := now[low]; there && !here {
				return badRequestf("%s is set, but not for this group: 'matriarch config show' shows for which "+
					"servers, 'matriarch config set -p %s=null' resets it", low, low)
			}
			delete(into, low)
			continue
		}
		text, err := scalar(name, value)
		if err != nil {
			return err
		}
		if was, there := now[low]; !there || was != text {
			into[low] = text
		}
	}
	return nil
}

func parseLines(name string, v any, old, now []string) (out []string, err error) {
	all, ok := v.([]any)
	if !ok && v != nil {
		return nil, badRequestf("postgresql.%s: a list of lines is needed", name)
	}
	for _, x := range all {
		l, ok := x.(string)
		if !ok {
			return nil, badRequestf("postgresql.%s: a list of lines is needed", name)
		}
		out = append(out, l)
	}
	if slices.Equal(out, now) {
		return old, nil
	}
	return out, nil
}

// buildSlotCommands makes slots permanent in the group, and drops the slots that are null.
func buildSlotCommands(g fsm.Group, v any) (todo []fsm.Command, err error) {
	section, err := object("slots", v)
	if v == nil {
		section = map[string]any{}
		nullMissingKeys(section, slotsView(g))
	}
	for _, name := range slices.Sorted(maps.Keys(section)) {
		i := slices.IndexFunc(g.Slots, func(x fsm.Slot) bool { return x.Name == name && !x.Dropped })
		if section[name] == nil {
			if i >= 0 {
				todo = append(todo, fsm.SlotDrop{Group: g.ID, Name: name})
			}
			continue
		}
		var slot struct {
			Type     fsm.SlotType `json:"type"`
			Database string       `json:"database"`
			Plugin   string       `json:"plugin"`
		}
		b, _ := json.Marshal(section[name])
		if err := (request{body: b}).decode(&slot); err != nil {
			return nil, fmt.Errorf("slots.%s: %w", name, err)
		}
		want := fsm.Slot{
			Name: name, Type: cmp.Or(slot.Type, fsm.Physical), Database: slot.Database,
			Plugin: slot.Plugin,
		}
		if i < 0 || g.Slots[i].String() != want.String() {
			todo = append(todo, fsm.SlotPut{Group: g.ID, Slot: want})
		}
	}
	return todo, err
}
