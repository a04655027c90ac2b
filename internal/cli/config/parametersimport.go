package config

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/rpc"
)

func importVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "take over PostgreSQL's parameters from the nodes' files",
		Description: "What the files of all nodes have in common is set for the cluster, and what those of a group have in common for the group. Then it says what may be taken out of the files. " +
			"PostgreSQL goes on with the same values.\nExample:\n   matriarch config import --dry-run",
		Flags: []cli.Flag{dryRunFlag(), withoutFlag()}, Action: func(c *cli.Context) error { return configImport(c, f) },
	}
}

func configImport(c *cli.Context, f *cmdutil.Factory) error {
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	files, err := ownParameters(c.Context, cl, st.State)
	if err != nil && !c.Bool("force") {
		return fmt.Errorf("config import: nothing was changed, as not every node reported its file; --force goes on without them: %w", err)
	}
	found, rest := shared(st.State, files)
	for _, x := range found {
		err := changeParameters(c, f, cl, st, x.scope, how{merges: true}, func(old fsm.Parameters) (fsm.Parameters, error) {
			next := merged(old, documentOf(x.what).Parameters)
			if len(x.what.HBA) > 0 {
				next.HBA = x.what.HBA
			}
			return next, nil
		})
		if err != nil {
			return err
		}
		if st, err = cl.Cluster(c.Context); err != nil {
			return err
		}
	}
	v := inFiles(st.State, found, rest)
	return f.Print(v, func(w io.Writer) { renderImported(f, w, v) })
}

// ownParameters are what each node's own file says.
func ownParameters(ctx context.Context, cl cmdutil.Client, s *fsm.State) (map[fsm.NodeID]fsm.Parameters, error) {
	out := map[fsm.NodeID]fsm.Parameters{}
	var errs []error
	for _, id := range s.NodeIDs() {
		if s.Nodes[id].Arbiter() {
			continue
		}
		own, err := admin.LocalParameters.Send(ctx, cl, s.Nodes[id], rpc.None{})
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out[id] = own
	}
	return out, errors.Join(errs...)
}

// inCommon is what the files of all nodes in a scope say.
type inCommon struct {
	scope fsm.Scope
	nodes []string
	what  fsm.Parameters
}

// shared finds what files have in common, the widest scope first, and what is left of each.
func shared(s *fsm.State, files map[fsm.NodeID]fsm.Parameters) (found []inCommon, rest map[fsm.NodeID]fsm.Parameters) {
	rest = maps.Clone(files)
	scopes := []fsm.Scope{fsm.EveryServer, fsm.AllWorkers}
	for _, g := range s.GroupIDs() {
		scopes = append(scopes, fsm.OfGroup(g))
	}
	for _, scope := range scopes {
		nodes := slices.DeleteFunc(reached(s, scope), func(n fsm.Node) bool { _, known := files[n.ID]; return !known })
		if len(nodes) == 0 {
			continue
		}
		x := inCommon{scope: scope, what: fsm.Parameters{Values: maps.Clone(rest[nodes[0].ID].Values), HBA: rest[nodes[0].ID].HBA}}
		if scope != fsm.EveryServer && slices.Contains(x.what.HBA, fsm.DefaultLine) { // there it stands for the wider scope's lines
			x.what.HBA = nil
		}
		for _, n := range nodes {
			x.nodes = append(x.nodes, n.Name)
			maps.DeleteFunc(x.what.Values, func(name, v string) bool { other, ok := rest[n.ID].Values[name]; return !ok || other != v })
			if !slices.Equal(x.what.HBA, rest[n.ID].HBA) {
				x.what.HBA = nil
			}
		}
		if len(keysOf(x.what)) == 0 {
			continue
		}
		slices.Sort(x.nodes)
		found = append(found, x)
		for _, n := range nodes {
			own := fsm.Parameters{Values: maps.Clone(rest[n.ID].Values), HBA: rest[n.ID].HBA}
			maps.DeleteFunc(own.Values, func(name, _ string) bool { _, taken := x.what.Values[name]; return taken })
			if len(x.what.HBA) > 0 {
				own.HBA = nil
			}
			rest[n.ID] = own
		}
	}
	return found, rest
}

// imported says what may go from the nodes' files, and what stays there.
type imported struct {
	Remove []fileKeys `json:"remove"`
	Keep   []fileKeys `json:"keep"`
}

type fileKeys struct {
	Nodes []string `json:"nodes"`
	Keys  []string `json:"keys"`
}

func inFiles(s *fsm.State, found []inCommon, rest map[fsm.NodeID]fsm.Parameters) imported {
	v := imported{Remove: []fileKeys{}, Keep: []fileKeys{}}
	for _, x := range found {
		v.Remove = append(v.Remove, fileKeys{x.nodes, keysOf(x.what)})
	}
	for _, id := range s.NodeIDs() {
		keys := keysOf(rest[id])
		if len(keys) == 0 {
			continue
		}
		at := slices.IndexFunc(v.Keep, func(x fileKeys) bool { return slices.Equal(x.Keys, keys) })
		if at < 0 {
			v.Keep = append(v.Keep, fileKeys{Keys: keys})
			at = len(v.Keep) - 1
		}
		v.Keep[at].Nodes = append(v.Keep[at].Nodes, s.Name(id))
		slices.Sort(v.Keep[at].Nodes)
	}
	return v
}

// keysOf names parameters as the file does.
func keysOf(p fsm.Parameters) (keys []string) {
	for _, name := range slices.Sorted(maps.Keys(p.Values)) {
		keys = append(keys, "postgresql.parameters."+name)
	}
	if len(p.HBA) > 0 {
		keys = append(keys, "postgresql.hba")
	}
	return keys
}

func renderImported(f *cmdutil.Factory, w io.Writer, v imported) {
	list := func(all []fileKeys) {
		for _, x := range all {
			fmt.Fprintf(w, "  %s:\n    %s\n", strings.Join(x.Nodes, ", "), strings.Join(x.Keys, "\n    "))
		}
	}
	if len(v.Remove) == 0 {
		fmt.Fprintln(w, "the nodes' files have no parameters in common")
	} else {
		fmt.Fprintln(w, "\nA node's own file overrides what is set for the cluster. Once the import is made, take these keys out of the files, then run 'matriarch reload':")
		list(v.Remove)
	}
	if len(v.Keep) > 0 {
		fmt.Fprintln(w, "These differ between nodes, and stay in the files:")
		list(v.Keep)
	}
}
