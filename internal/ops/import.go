package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// ImportResult is the result of importing PostgreSQL parameters from the nodes' configuration files into the replicated
// state. It lists the keys that an operator may now remove from the files, and the keys that must stay.
type ImportResult struct {
	Remove []FileKeys `json:"remove"`
	Keep   []FileKeys `json:"keep"`
}

// FileKeys is one line of an import's report: some configuration keys, and the nodes whose configuration files contain
// all of these keys.
type FileKeys struct {
	Nodes []string `json:"nodes"`
	Keys  []string `json:"keys"`
}

// ImportParameters copies PostgreSQL parameters from the nodes' configuration files into the replicated state. Each
// parameter goes to the widest scope (the cluster, all workers or one group) in which all nodes have the same value.
func (r *Runner) ImportParameters(ctx context.Context, st view.Status, o ParameterOptions) (ImportResult, error) {
	s, res := st.State, ImportResult{Remove: []FileKeys{}, Keep: []FileKeys{}}
	files := map[fsm.NodeID]fsm.Parameters{}
	var missing error
	for _, n := range s.Servers() {
		own, err := admin.LocalParameters.Send(ctx, r.Client, n, rpc.None{})
		missing = errors.Join(missing, err)
		if err == nil {
			files[n.ID] = own
		}
	}
	if missing != nil && !o.Force {
		return res, fmt.Errorf("nothing was changed, because the configuration file of some nodes could not be read "+
			"(--force skips them): %w", missing)
	}
	scopes := []fsm.Scope{fsm.ClusterScope, fsm.WorkersScope}
	for _, g := range s.GroupIDs() {
		scopes = append(scopes, fsm.GroupScope(g))
	}
	var edits []parameterEdit
	for _, scope := range scopes {
		common, nodes := extractCommon(s, scope, files)
		if keys := listFileKeys(common); len(keys) > 0 {
			res.Remove = append(res.Remove, FileKeys{nodes, keys})
			patch := ParameterPatch{Values: map[string]*string{}, HBA: common.HBA}
			for name, v := range common.Values {
				patch.Values[name] = &v
			}
			edits = append(edits, parameterEdit{scope: scope, apply: patch.apply, merge: true, isImport: true})
		}
	}
	for _, id := range s.NodeIDs() {
		keys := listFileKeys(files[id])
		if len(keys) == 0 {
			continue
		}
		i := slices.IndexFunc(res.Keep, func(k FileKeys) bool { return slices.Equal(k.Keys, keys) })
		if i < 0 {
			i, res.Keep = len(res.Keep), append(res.Keep, FileKeys{Keys: keys})
		}
		res.Keep[i].Nodes = append(res.Keep[i].Nodes, s.Name(id))
		slices.Sort(res.Keep[i].Nodes)
	}
	return res, r.putParameters(ctx, st, o, edits...)
}

// extractCommon returns the parameters that all nodes of the scope have in common, and the names of these nodes. The
// argument files holds the parameters of each node's configuration file. The common parameters are deleted from that
// map.
func extractCommon(
	s *fsm.State, scope fsm.Scope, files map[fsm.NodeID]fsm.Parameters,
) (common fsm.Parameters, names []string) {
	nodes := slices.DeleteFunc(listScopeNodes(s, scope), func(n fsm.Node) bool {
		_, hasFile := files[n.ID]
		return !hasFile
	})
	for i, n := range nodes {
		own := files[n.ID]
		if i == 0 {
			common = fsm.Parameters{Values: maps.Clone(own.Values), HBA: own.HBA}
		}
		maps.DeleteFunc(common.Values, func(name, v string) bool {
			other, ok := own.Values[name]
			return !ok || other != v
		})
		// In a narrower scope, the placeholder for the default rules would stand for the wider scope's lines.
		if len(own.HBA) == 0 || !slices.Equal(common.HBA, own.HBA) ||
			scope != fsm.ClusterScope && slices.Contains(own.HBA, fsm.DefaultLine) {
			common.HBA = nil
		}
		names = append(names, n.Name)
	}
	for _, n := range nodes {
		rest := fsm.Parameters{Values: maps.Clone(files[n.ID].Values), HBA: Subtract(files[n.ID].HBA, common.HBA)}
		for name := range common.Values {
			delete(rest.Values, name)
		}
		files[n.ID] = rest
	}
	slices.Sort(names)
	return common, names
}

// listFileKeys returns the keys that set the parameters p in a node's configuration file, such as
// "postgresql.parameters.work_mem".
func listFileKeys(p fsm.Parameters) (keys []string) {
	for _, name := range slices.Sorted(maps.Keys(p.Values)) {
		keys = append(keys, "postgresql.parameters."+name)
	}
	if len(p.HBA) > 0 {
		keys = append(keys, "postgresql.hba")
	}
	return keys
}
