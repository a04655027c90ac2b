package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func historyCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "history", Usage: "show the changes of primary, or everything that happened",
		Description: "Shows a line for each change of primary and each other outage, oldest first. " +
			"The last 100 events are retained (with Citus, for each group).\n" +
			"JSON and YAML output always includes every event.\nExample:\n   matriarch history --all",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, show only group `G`"), historyColumnsFlag(),
			cmdutil.BoolFlag("all", "show every event: leases, promotions, the synchronous set, settings, requests"),
		},
		Action: f.Action(showHistory),
	}
}

func showHistory(c *cli.Context, f *cmdutil.Factory) error {
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	cluster, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	if err != nil {
		return err
	}
	lines := listEvents(st, cluster.Groups)
	if !f.IsTable() {
		warnOfOldHistory(tty.Of(f.Err), cluster)
	}
	return f.Print(lines, func(w tty.Stream) {
		warnOfOldHistory(w, cluster)
		if c.Bool("all") {
			w.Table(render.ColumnsFor(w, eventColumns, cluster.ShowsGroups).Table(lines...))
		} else {
			renderChanges(w, listChanges(st.State, cluster.Groups), cluster)
		}
	})
}

// historyColumnsFlag returns the flag --columns of "matriarch history". The valid column names depend on whether --all
// is given.
func historyColumnsFlag() cli.Flag {
	changes, events := cmdutil.ColumnsFlag(changeColumns.Names()), cmdutil.ColumnsFlag(eventColumns.Names())
	return &cli.StringFlag{
		Name: changes.Name, Usage: changes.Usage + "; with --all: " + strings.Join(eventColumns.Names(), ", "),
		Action: func(c *cli.Context, list string) error {
			if c.Bool("all") {
				return events.Action(c, list)
			}
			return changes.Action(c, list)
		},
	}
}

// warnOfOldHistory warns that the cluster's event history may be incomplete, if the node that supplied the history has
// no contact with a Raft leader.
func warnOfOldHistory(w tty.Stream, cluster view.Cluster) {
	if s := cluster.Summary; cluster.Raft.Leader == "" {
		w.Item(render.GradeStyle(s.Grade), s.Sign+" ", s.Headline)
		render.NextStep(w, s.Next, s.Help)
		w.Linef("This history omits the events since %s lost contact with the Raft leader.\n", cluster.AnsweredBy)
	}
}

// historyLine is a row of "matriarch history --all": one event of a group.
type historyLine struct {
	Group    fsm.GroupID  `json:"group"`
	At       time.Time    `json:"at"`
	Kind     string       `json:"kind"`
	Node     string       `json:"node,omitempty"`
	Epoch    string       `json:"epoch,omitempty"`
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      string       `json:"lsn,omitempty"`
	Text     string       `json:"text"`
	name     string       // Kind as a table shows it
	index    uint64
}

func newHistoryLine(h view.HistoryEntry) historyLine {
	l := historyLine{At: h.At, Kind: h.Label, Timeline: h.Timeline, Text: h.Text, name: h.Name, index: h.Index}
	if !h.Epoch.IsZero() {
		l.Epoch = h.Epoch.String()
	}
	if h.LSN != 0 {
		l.LSN = h.LSN.String()
	}
	return l
}

func listEvents(st view.Status, groups []view.Group) []historyLine {
	out := []historyLine{}
	for _, g := range groups {
		for _, h := range view.History(st.State, g.ID, st.Zone) {
			l := newHistoryLine(h)
			l.Group = g.ID
			l.Node = st.State.Name(h.Node)
			out = append(out, l)
		}
	}
	slices.SortStableFunc(out, func(a, b historyLine) int { return cmp.Compare(a.index, b.index) })
	return out
}

var eventColumns = tty.Columns[historyLine]{
	{Header: "Time", Cell: func(l historyLine) string { return render.Time(l.At) }},
	{Header: "Group", Right: true, Cell: func(l historyLine) string { return fmt.Sprint(l.Group) }},
	{Header: "Event", Cell: func(l historyLine) string { return l.name }},
	{Header: "Node", MinWidth: 200, Cell: func(l historyLine) string { return l.Node }},
	{Header: "Epoch", MinWidth: 120, Cell: func(l historyLine) string { return l.Epoch }},
	{Header: "TL", MinWidth: 120, Right: true, Cell: func(l historyLine) string {
		return render.UnlessZero(l.Timeline)
	}},
	{Header: "LSN", MinWidth: 200, Right: true, Cell: func(l historyLine) string { return l.LSN }},
	{Header: "What", Cell: func(l historyLine) string { return l.Text }},
}

var changeColumns = tty.Columns[view.Change]{
	{Header: "Time", Cell: startText},
	{Header: "Group", Right: true, Cell: func(c view.Change) string { return fmt.Sprint(c.Group) }},
	{Header: "Kind", Cell: func(c view.Change) string { return string(c.Kind) }},
	{Header: "Primary", Cell: func(c view.Change) string {
		return strings.TrimPrefix(c.From+" -> "+cmp.Or(c.To, "?"), " -> ")
	}},
	{Header: "No writes", Right: true, Cell: gapText},
	{Header: "By", MinWidth: 120, Cell: func(c view.Change) string { return c.By }},
	{Header: "TL", MinWidth: 120, Right: true, Cell: func(c view.Change) string {
		return render.UnlessZero(c.Timeline)
	}},
	{Header: "Epoch", MinWidth: tty.OnRequest, Cell: func(c view.Change) string { return c.Epoch }},
	{Header: "Steps", MinWidth: 200, Cell: stepsText},
}

func startText(c view.Change) string {
	if c.Kind == view.Outage && c.AtLeast {
		return "before " + render.Time(c.At)
	}
	return render.Time(c.At)
}

func gapText(c view.Change) string {
	switch {
	case !c.Done:
		return "ongoing"
	case c.Kind == view.FirstPrimary:
		return ""
	}
	return cmp.Or(c.Gap(), "unknown")
}

// stepsText lists the steps of a change, each with the time since the first step.
func stepsText(c view.Change) string {
	var parts []string
	for _, s := range c.Steps {
		if s.IsWait() {
			s.Name = s.Text
		}
		if c.Timed {
			s.Name += fmt.Sprintf(" at %d ms", s.MS)
		}
		parts = append(parts, s.Name)
	}
	return strings.Join(parts, ", ")
}

// listChanges returns the groups' changes of primary and their other outages, oldest first.
func listChanges(s *fsm.State, groups []view.Group) (changes []view.Change) {
	for _, g := range groups {
		changes = slices.Concat(changes, view.ChangesOf(s, g.ID), view.OutagesOf(s, g.ID))
	}
	slices.SortStableFunc(changes, func(a, b view.Change) int { return cmp.Compare(a.Index, b.Index) })
	return changes
}

func renderChanges(w tty.Stream, changes []view.Change, cluster view.Cluster) {
	if len(changes) == 0 {
		w.Linef("The history has no change of primary. 'matriarch history --all' shows every event.")
		return
	}
	outages := slices.DeleteFunc(slices.Clone(changes), func(c view.Change) bool { return c.Kind != view.Outage })
	others := slices.DeleteFunc(slices.Clone(changes), func(c view.Change) bool { return c.Kind == view.Outage })
	if len(others) > 0 {
		last := others[len(others)-1]
		w.Linef("Last change of primary: %s ago%s (%s).\n", render.Age(cluster.At, last.At),
			cluster.Label(last.Group).In(), last.Origin())
	}
	w.Table(render.ColumnsFor(w, changeColumns, cluster.ShowsGroups).Table(changes...))
	isLowerBound := func(c view.Change) bool { return c.AtLeast && c.Gap() != "" }
	if len(w.Columns) == 0 && slices.ContainsFunc(changes, isLowerBound) {
		w.Linef(`"at least": does not include the time until Matriarch detected the failure.`)
	}
	if len(w.Columns) == 0 {
		getCause := func(c view.Change) string { return c.Cause }
		renderRemarks(w, "Causes of the last unplanned changes", others, getCause)
		renderRemarks(w, "Causes of the last outages", outages, getCause)
		renderRemarks(w, "Sessions of the proxies", changes, func(c view.Change) string { return c.Sessions })
	}
}

// renderRemarks lists the last changes for which getRemark returns a text.
func renderRemarks(w tty.Stream, heading string, changes []view.Change, getRemark func(view.Change) string) {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c view.Change) bool { return getRemark(c) == "" })
	if len(changes) > 0 {
		w.Linef("\n%s:", heading)
	}
	for _, c := range changes[max(0, len(changes)-maxRecentLines):] {
		w.PlainItem(startText(c)+"  ", getRemark(c))
	}
}
