package cmdutil

import (
	"fmt"
	"slices"
	"strings"
	"time"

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

// BoolFlag returns a flag without a value.
func BoolFlag(name, usage string) cli.Flag { return &cli.BoolFlag{Name: name, Usage: usage} }

// StringFlag returns a flag whose default is empty. A word of usage in back quotes names the value in the help.
func StringFlag(name, usage string) cli.Flag { return &cli.StringFlag{Name: name, Usage: usage} }

// DurationFlag returns a flag whose default is value.
func DurationFlag(name, usage string, value time.Duration) cli.Flag {
	return &cli.DurationFlag{Name: name, Usage: usage, Value: value}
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
	return KeepGroup(cluster, *group)
}

// KeepGroup returns the view without all other groups and their members. It reuses the view's slices.
func KeepGroup(cluster view.Cluster, id fsm.GroupID) (view.Cluster, error) {
	if !slices.ContainsFunc(cluster.Groups, func(g view.Group) bool { return g.ID == id }) {
		return cluster, fmt.Errorf("there is no group %d: %s", id, view.GroupNames(cluster))
	}
	cluster.Groups = slices.DeleteFunc(cluster.Groups, func(g view.Group) bool { return g.ID != id })
	cluster.Members = slices.DeleteFunc(cluster.Members, func(m view.Member) bool { return m.Group != id })
	return cluster, nil
}

// FindGroup returns the group that --group names. Without the flag it returns the cluster's only group.
func FindGroup(c *cli.Context, st view.Status) (fsm.Group, error) {
	id := fsm.GroupID(c.Int("group"))
	if !c.IsSet("group") {
		ids := st.State.GroupIDs()
		if len(ids) != 1 {
			return fsm.Group{}, Usagef("--group is missing (%s)", view.GroupNames(view.NewCluster(st)))
		}
		id = ids[0]
	}
	_, err := ViewGroup(st, &id)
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
	if err == nil && n.IsArbiter() {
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
