package cmdutil

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/view"
)

// RefuseContext is the Before hook of a command that works on its own host, and so cannot obey --context.
func RefuseContext(c *cli.Context) error {
	if c.IsSet("context") {
		return Usagef("%s is about the host that it runs on, not about a context", c.Command.Name)
	}
	return nil
}

// YesFlag returns --yes, which Factory.Confirm obeys.
func YesFlag() cli.Flag {
	return &cli.BoolFlag{
		Name: "yes", Aliases: []string{"y"}, Usage: "answer the question with yes; nothing else changes",
	}
}

// GroupFlag returns --group, which Group reads.
func GroupFlag(usage string) cli.Flag {
	return &cli.IntFlag{Name: "group", Aliases: []string{"g"}, Usage: usage + " `G`", Value: -1, DefaultText: "none"}
}

// Group returns the value of --group, or nil if the flag was not given.
func Group(c *cli.Context) *fsm.GroupID {
	if !c.IsSet("group") {
		return nil
	}
	return new(fsm.GroupID(c.Int("group")))
}

// ViewGroup returns the view of the cluster, reduced to one group and its members unless group is nil.
func ViewGroup(st view.Status, group *fsm.GroupID) (view.Cluster, error) {
	cluster := view.NewCluster(st)
	if group == nil {
		return cluster, nil
	}
	err := KeepGroup(&cluster, *group)
	return cluster, err
}

// KeepGroup removes all other groups and their members from the view.
func KeepGroup(cluster *view.Cluster, id fsm.GroupID) error {
	if !slices.ContainsFunc(cluster.Groups, func(g view.Group) bool { return g.ID == id }) {
		return fmt.Errorf("there is no group %d: %s", id, render.GroupNames(*cluster))
	}
	cluster.Groups = slices.DeleteFunc(cluster.Groups, func(g view.Group) bool { return g.ID != id })
	cluster.Members = slices.DeleteFunc(cluster.Members, func(m view.Member) bool { return m.Group != id })
	return nil
}

// RequireGroup returns *group. If group is nil, it returns the cluster's only group, or an error if there are more.
func RequireGroup(st view.Status, group *fsm.GroupID) (fsm.GroupID, error) {
	if group != nil {
		return *group, nil
	}
	if ids := st.State.GroupIDs(); len(ids) == 1 {
		return ids[0], nil
	}
	return 0, Usagef("--group is missing (%s)", render.GroupNames(view.NewCluster(st)))
}

// FindGroup returns the group that RequireGroup selects, or an error if it does not exist.
func FindGroup(st view.Status, group *fsm.GroupID) (fsm.Group, error) {
	id, err := RequireGroup(st, group)
	if err == nil {
		_, err = ViewGroup(st, &id)
	}
	return st.State.Groups[id], err
}

// FindNode returns the node with the given name or id. Its error lists the nodes that exist.
func FindNode(s *fsm.State, name string) (fsm.Node, error) {
	if n, ok := s.NodeByName(name); ok {
		return n, nil
	}
	var names []string
	for _, n := range s.Nodes {
		names = append(names, n.Name)
	}
	slices.Sort(names)
	return fsm.Node{}, fmt.Errorf("there is no node %q: nodes are %s", name, strings.Join(names, ", "))
}

// FindServer is FindNode for a node that has to run PostgreSQL.
func FindServer(s *fsm.State, name string) (fsm.Node, error) {
	n, err := FindNode(s, name)
	if err == nil && n.Arbiter() {
		err = fmt.Errorf("%s is an arbiter, which has no PostgreSQL", n.Name)
	}
	return n, err
}

// FindOptionalServer is FindServer for the value of an optional flag. It returns the zero Node for an empty name.
func FindOptionalServer(s *fsm.State, name string) (fsm.Node, error) {
	if name == "" {
		return fsm.Node{}, nil
	}
	return FindServer(s, name)
}

// ColumnsFlag returns --columns, which lets the user choose among the named columns of a table.
func ColumnsFlag(names []string) *cli.StringFlag {
	all := strings.Join(names, ", ")
	return &cli.StringFlag{
		Name: "columns", Usage: "show this comma-separated `LIST` of columns, whatever the width: " + all,
		Action: func(c *cli.Context, _ string) error {
			for _, name := range parseColumns(c) {
				if !slices.Contains(names, name) {
					return Usagef("unknown column %q (there are %s)", name, all)
				}
			}
			return nil
		},
	}
}

// GridFlag returns --columns for a table that render.Grid prints.
func GridFlag(header []string) cli.Flag { return ColumnsFlag(render.GridColumns(header).Names()) }

func parseColumns(c *cli.Context) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(c.String("columns")), ",", " "))
}
