package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func topologyCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "topology", Usage: "show replication as a tree",
		Description: "Shows each primary and the standbys that stream from it.\nExample:\n" +
			"   matriarch topology",
		Flags:  []cli.Flag{cmdutil.GroupFlag("with Citus, show only group `G`")},
		Action: func(c *cli.Context) error { return printView(c, f, renderTopology) },
	}
}

// treeLines returns the ASCII art for one item of a tree: the prefix of the item's line, and the prefix of its
// children's lines.
func treeLines(isLast bool) (branch, trunk string) {
	if isLast {
		return "`-- ", "    "
	}
	return "+-- ", "|   "
}

func renderTopology(w tty.Stream, cluster view.Cluster) {
	if cluster.ShowsGroups {
		fmt.Fprintf(w, "cluster %s\n", cluster.FormatTitle())
	}
	for i, g := range cluster.Groups {
		branch, indent := treeLines(i == len(cluster.Groups)-1)
		if cluster.ShowsGroups {
			fmt.Fprintf(w, "%sgroup %d (%s), %s\n", branch, g.ID, render.GroupKind(g), groupText(g))
		} else {
			indent = ""
			fmt.Fprintf(w, "cluster %s, %s\n", cluster.FormatTitle(), groupText(g))
		}
		members := slices.DeleteFunc(slices.Clone(cluster.Members), func(m view.Member) bool { return m.Group != g.ID })
		if len(members) > 0 && members[0].Role == view.RolePrimary {
			fmt.Fprintf(w, "%s`-- %s\n", indent, memberText(cluster, members[0]))
			members, indent = members[1:], indent+"    "
		}
		renderStandbys(w, cluster, indent, members, "")
	}
	for _, m := range cluster.Members {
		if m.Role == view.RoleArbiter {
			fmt.Fprintf(w, "%s%s  arbiter, %s\n", silenceSign(cluster, m), m.Name, render.StateText(m))
		}
	}
}

// renderStandbys prints the tree of standbys that stream from upstream. An empty upstream means the primary.
func renderStandbys(w tty.Stream, cluster view.Cluster, indent string, all []view.Member, upstream string) {
	below := slices.DeleteFunc(slices.Clone(all), func(m view.Member) bool { return chooseParent(all, m) != upstream })
	for i, m := range below {
		branch, trunk := treeLines(i == len(below)-1)
		fmt.Fprintf(w, "%s%s%s\n", indent, branch, memberText(cluster, m))
		renderStandbys(w, cluster, indent+trunk, all, m.Name)
	}
}

// chooseParent returns the name of the standby under which the replication tree shows the member m, or "" for the
// primary. The nodes report their upstream servers at different times, so following these reports from m may not lead
// to the primary. In that case m is shown directly under the primary.
func chooseParent(all []view.Member, m view.Member) string {
	next := m.Upstream
	for range all {
		i := slices.IndexFunc(all, func(x view.Member) bool { return x.Name == next })
		if i < 0 {
			break
		}
		next = all[i].Upstream
		if next == "" {
			return m.Upstream
		}
	}
	return ""
}

func groupText(g view.Group) string {
	text := "commits wait for " + g.Sync
	if g.Mode == fsm.Off {
		text = "asynchronous"
	}
	if g.Strict {
		text += ", strict"
	}
	if g.CommitsBlocked {
		text += ", waiting for a standby"
	}
	if g.Paused {
		text += ", automatic_failover off"
	}
	if g.Maintenance != nil {
		text += ", in maintenance mode"
	}
	if g.Primary == "" {
		text += ", no primary"
	}
	return text
}

// silenceSign returns the prefix of a member that is down, or whose state is unknown for want of a Raft leader.
func silenceSign(cluster view.Cluster, m view.Member) string {
	switch {
	case !m.Silent:
		return ""
	case cluster.Summary.Stale:
		return "? "
	}
	return "X "
}

func memberText(cluster view.Cluster, m view.Member) string {
	out := fmt.Sprintf("%s  %s  %s, %s", m.Name, m.Host, strings.ToLower(m.Role), render.StateText(m))
	if m.Silent {
		return silenceSign(cluster, m) + out
	}
	if m.Timeline != 0 {
		out += fmt.Sprintf(", timeline %d", m.Timeline)
	}
	if m.ReplayLag != nil {
		out += ", lag " + progress.Size(*m.ReplayLag)
	}
	return out
}
