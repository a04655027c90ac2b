package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/progress"
	"matriarch/internal/view"
)

func groupFlag(usage string) *cli.IntFlag {
	return &cli.IntFlag{Name: "group", Aliases: []string{"g"}, Usage: usage + " `G`", Value: -1, DefaultText: "none"}
}

func (p *program) listVerb() *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "show all members with role, state and lag", Category: "Look",
		Description: "Shows the cluster as the Raft leader knows it, or as any node knows it when there is none.\n" +
			"A terminal shows more columns from a width of 120, and of 200. A pipe gets the full table.\n" +
			"Example:\n   matriarch list --watch\n   matriarch list --group 1 --output json",
		Flags: []cli.Flag{
			groupFlag("only this group"), columnsFlag(memberColumns.Names()),
			&cli.BoolFlag{Name: "watch", Aliases: []string{"W"}, Usage: "keep it current on the whole screen, until q; in a pipe, print a line for each change"},
			&cli.Float64Flag{Name: "interval", Aliases: []string{"w"}, Usage: "watch, every so many `SECONDS`", Value: 2},
		},
		Action: func(c *cli.Context) error {
			if _, err := arguments(c); err != nil {
				return err
			}
			return p.list(c)
		},
	}
}

func (p *program) list(c *cli.Context) error {
	every := time.Duration(c.Float64("interval") * float64(time.Second))
	if every < 100*time.Millisecond || every > time.Hour {
		return usagef(c, "interval %v must be 0.1 to 3600 seconds", c.Float64("interval"))
	}
	if c.Bool("watch") || c.IsSet("interval") {
		return p.on(c, func(cl cluster) error { return p.watch(c, cl, every) })
	}
	return p.onCluster(c, func(_ cluster, st view.Status) error {
		f := view.NewCluster(st)
		if err := onlyGroup(c, &f); err != nil {
			return err
		}
		return emit(c, f, func(w io.Writer) { renderList(w, f, columns(c)...) })
	})
}

// onlyGroup leaves in f what --group asks for.
func onlyGroup(c *cli.Context, f *view.Cluster) error {
	if !c.IsSet("group") {
		return nil
	}
	return keepGroup(f, fsm.GroupID(c.Int("group")))
}

func keepGroup(f *view.Cluster, want fsm.GroupID) error {
	if !slices.ContainsFunc(f.Groups, func(g view.Group) bool { return g.ID == want }) {
		return fmt.Errorf("there is no group %d: %s", want, groupNames(*f))
	}
	f.Groups = slices.DeleteFunc(f.Groups, func(g view.Group) bool { return g.ID != want })
	f.Members = slices.DeleteFunc(f.Members, func(m view.Member) bool { return m.Group != want })
	return nil
}

func groupNames(f view.Cluster) string {
	ids := make([]string, 0, len(f.Groups))
	for _, g := range f.Groups {
		ids = append(ids, strconv.Itoa(int(g.ID)))
	}
	return "groups are " + strings.Join(ids, ", ")
}

func raftText(r view.RaftView) string {
	leader := r.Leader
	if leader == "" {
		leader = "none"
	}
	out := fmt.Sprintf("leader %s, term %d, voters %s", leader, r.Term, strings.Join(r.Voters, " "))
	if r.SlowestTickMS > 0 {
		out += fmt.Sprintf(", slowest tick %d ms", r.SlowestTickMS)
	}
	if r.LastContactMS > 2000 {
		out += fmt.Sprintf(", last heard %d ms ago", r.LastContactMS)
	}
	return out
}

func operationText(op view.OperationView, now time.Time) string {
	to := "the best candidate"
	if op.To != "" {
		to = op.To
	}
	what := fmt.Sprintf("%s to %s", op.Kind, to)
	if op.Kind == fsm.Restart {
		what = "restart of the primary"
	}
	if op.Phase == "" && !op.Due.IsZero() {
		return fmt.Sprintf("%s planned for %s by %s", what, stamp(op.Due), op.By)
	}
	out := fmt.Sprintf("%s asked for by %s %s ago", what, op.By, ago(now, op.At))
	if op.Phase != "" {
		out += ", phase " + op.Phase
	}
	if op.Trust {
		out += ", its data to be trusted"
	}
	if op.AcceptLoss {
		out += ", data loss accepted"
	}
	return out
}

func stateText(m view.Member) string {
	text := string(m.State)
	if m.Upstream != "" {
		text += " from " + m.Upstream
	}
	if m.Delay != "" {
		text += ", delayed by " + m.Delay
	}
	if m.Pending {
		text += ", restart pending"
	}
	return text
}

// groupNumber is empty for an arbiter, which has none.
func groupNumber(m view.Member) string {
	if m.Role == view.RoleArbiter {
		return ""
	}
	return strconv.Itoa(int(m.Group))
}

func timelineText(tl fsm.Timeline) string {
	if tl == 0 {
		return ""
	}
	return strconv.Itoa(int(tl))
}

// lagText is empty for a primary and an arbiter, which have none.
func lagText(m view.Member, n *int64) string {
	switch {
	case m.Role == view.RolePrimary || m.Role == wasPrimary || m.Role == view.RoleArbiter:
		return ""
	case n == nil:
		return "unknown"
	}
	return size(*n)
}

func size(n int64) string { return progress.Size(n) }

func tagText(tags map[string]any) string {
	parts := make([]string, 0, len(tags))
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		if tags[k] == true {
			parts = append(parts, k)
			continue
		}
		parts = append(parts, fmt.Sprintf("%s: %v", k, tags[k]))
	}
	return strings.Join(parts, ", ")
}
