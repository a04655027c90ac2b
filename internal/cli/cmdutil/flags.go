package cmdutil

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
)

// RefuseContext returns a usage error if --context is given. It is the Before hook of the commands that work on the
// local host, and so cannot be directed at a remote cluster.
func RefuseContext(c *cli.Context) error {
	if c.IsSet("context") {
		return Usagef("--context cannot be used with %s, which works only on the local host", commandName(c))
	}
	return nil
}

// BoolFlag returns a boolean flag, which takes no value.
func BoolFlag(name, usage string) cli.Flag { return &cli.BoolFlag{Name: name, Usage: usage} }

// StringFlag returns a string flag whose default is empty. A backquoted word in usage becomes the placeholder for the
// value in the help.
func StringFlag(name, usage string) cli.Flag { return &cli.StringFlag{Name: name, Usage: usage} }

// DurationFlag returns a flag for a duration such as 30s or 7d. cli.Context.Duration returns its value.
func DurationFlag(name, usage string, defaultValue time.Duration) cli.Flag {
	return &cli.GenericFlag{
		Name: name, Usage: usage, Value: new(durationValue(defaultValue)),
		DefaultText: fsm.FormatDuration(defaultValue),
	}
}

type durationValue time.Duration

// Set implements cli.Generic.
func (v *durationValue) Set(text string) error {
	d, err := fsm.ParseDuration(text)
	*v = durationValue(d)
	return err
}

// String implements cli.Generic. It uses Go's own format, because cli.Context.Duration parses the result.
func (v *durationValue) String() string { return time.Duration(*v).String() }

// GroupFlag returns the flag --group, which selects a group by its number.
// The usage must contain the placeholder, as in "show only group `G`".
func GroupFlag(usage string) cli.Flag {
	return &cli.IntFlag{Name: "group", Aliases: []string{"g"}, Usage: usage, Value: -1, DefaultText: "none"}
}

// Group returns the value of --group, or nil if the flag was not given.
func Group(c *cli.Context) *fsm.GroupID {
	if !c.IsSet("group") {
		return nil
	}
	return new(fsm.GroupID(c.Int("group")))
}

// GroupOrFirst returns the value of --group. Without the flag it returns the cluster's only group, or group 0 (the
// Citus coordinator) if there are several groups.
func GroupOrFirst(c *cli.Context, s *fsm.State) fsm.GroupID {
	if c.IsSet("group") {
		return fsm.GroupID(c.Int("group"))
	}
	if ids := s.GroupIDs(); len(ids) == 1 {
		return ids[0]
	}
	return 0
}

// ViewGroup converts a status into the form that commands display. If group is not nil, the result contains only that
// group and its members. An unknown group is an error.
func ViewGroup(st view.Status, group *fsm.GroupID) (view.Cluster, error) {
	cluster := view.NewCluster(st)
	if group == nil {
		return cluster, nil
	}
	id := *group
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

// FindServer returns the database node with the given name or ID. It returns an error for an unknown node, and for an
// arbiter.
func FindServer(s *fsm.State, name string) (fsm.Node, error) {
	n, err := FindNode(s, name)
	if err == nil && n.IsArbiter() {
		err = fmt.Errorf("%s is an arbiter, which has no PostgreSQL", n.Name)
	}
	return n, err
}

// FindOptionalServer returns the database node with the given name or ID, or the zero Node if name is empty. It returns
// an error for an unknown node, and for an arbiter.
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
		Name: "columns", Usage: "show this comma-separated `LIST` of columns, regardless of the terminal's " +
			"width: " + all,
		Action: func(c *cli.Context, _ string) error {
			var errs []error
			for _, name := range parseColumns(c) {
				if !slices.Contains(names, name) {
					errs = append(errs, Usagef("unknown column %q (valid columns: %s)", name, all))
				}
			}
			return errlist.Join(errs...)
		},
	}
}

// GridFlag returns the flag --columns for a table with the given header.
func GridFlag(header []string) cli.Flag { return ColumnsFlag(render.GridColumns(header).Names()) }

func parseColumns(c *cli.Context) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(c.String("columns")), ",", " "))
}
