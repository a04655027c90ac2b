package render

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// MemberColumns defines the columns of the member table that "matriarch list" prints. Some columns appear only at
// certain terminal widths.
var MemberColumns = tty.Columns[view.Member]{
	{Header: "Group", WidthLimit: 1, Right: true, Cell: GroupNumber}, // A terminal shows the group in headings.
	{Header: "Member", Cell: func(m view.Member) string { return m.Name }},
	{Header: "Host", MinWidth: 120, Cell: func(m view.Member) string { return m.Host }},
	{Header: "Role", Cell: func(m view.Member) string { return m.Role }},
	{Header: "State", Cell: StateText},
	{Header: "Lag", WidthLimit: 120, Right: true, Cell: func(m view.Member) string {
		return lagText(m, GreaterLag(m))
	}},
	{Header: "TL", MinWidth: 120, Right: true, Cell: func(m view.Member) string { return UnlessZero(m.Timeline) }},
	{Header: "Receive LSN", MinWidth: 200, Right: true, Cell: func(m view.Member) string { return m.ReceiveLSN }},
	{
		Header: "Receive lag", MinWidth: 120, Right: true, Cell: func(m view.Member) string {
			return lagText(m, m.ReceiveLag)
		},
	},
	{Header: "Replay LSN", MinWidth: 200, Right: true, Cell: func(m view.Member) string { return m.ReplayLSN }},
	{Header: "Replay lag", MinWidth: 120, Right: true, Cell: func(m view.Member) string {
		return lagText(m, m.ReplayLag)
	}},
	{Header: "Site", Cell: func(m view.Member) string { return m.Site }},
	{Header: "Zone", MinWidth: 200, Cell: func(m view.Member) string { return m.Zone }},
	{Header: "Tags", MinWidth: 200, Cell: func(m view.Member) string { return TagText(m.Tags) }},
	{Header: "Version", MinWidth: 200, Cell: func(m view.Member) string { return m.Version }},
}

// pipedColumns are the columns of the member table when the output is not a terminal. They are patronictl's columns in
// patronictl's order, because scripts rely on that.
var pipedColumns = []string{
	"group", "member", "host", "role", "state", "tl", "receive_lsn", "receive_lag", "replay_lsn", "replay_lag", "tags",
}

// GreaterLag returns the greater of a member's receive lag and replay lag, or nil if neither is known.
func GreaterLag(m view.Member) *int64 {
	if m.ReplayLag == nil || m.ReceiveLag != nil && *m.ReceiveLag > *m.ReplayLag {
		return m.ReceiveLag
	}
	return m.ReplayLag
}

// List prints the output of "matriarch list": a summary of the cluster's health, the table of members and the problems.
func List(w tty.Stream, cluster view.Cluster) {
	w.PrintSummaryAndDetails(func(w tty.Stream) { Summary(w, cluster) }, func(w tty.Stream) { Members(w, cluster) })
}

// Members prints the table of members, the cluster's problems, and the state of Raft and of the Citus metadata.
func Members(w tty.Stream, cluster view.Cluster) {
	if w.Width == 0 {
		renderMemberGrid(w, cluster)
	} else {
		fmt.Fprintln(w)
		isUnused := func(c tty.Column[view.Member]) bool { return c.Header == "Site" && cluster.Sites == nil }
		columns := slices.DeleteFunc(ColumnsFor(w, MemberColumns, cluster.ShowsGroups), isUnused)
		w.Table(memberTable(cluster, columns, w.Width))
		fmt.Fprintln(w)
	}
	Problems(w, cluster, false)
	ControlPlane(w, cluster)
}

func renderMemberGrid(w tty.Stream, cluster view.Cluster) {
	title, columns := "", w.Columns
	if len(columns) == 0 {
		title, columns = "Cluster: "+cluster.FormatTitle(), pipedColumns
		if !cluster.ShowsGroups { // Like patronictl, which has the column only for Citus.
			columns = columns[1:]
		}
		if cluster.Sites != nil {
			columns = append(slices.Clone(columns), "site")
		}
	}
	w.Grid(title, MemberColumns.Pick(columns, 0).Table(cluster.Members...), "Group")
	Activity(w, cluster)
}

// Activity prints the state of each group's WAL archive, each group's running and scheduled operations, and the
// progress of work on each member, such as a clone.
func Activity(w tty.Stream, cluster view.Cluster) {
	for _, g := range cluster.Groups {
		for _, text := range append(describeArchive(g), DescribeOperations(cluster, g)...) {
			w.PlainItem(cluster.Label(g.ID).TitlePrefix(), text)
		}
	}
	for _, m := range cluster.Members {
		if !cluster.Summary.Stale {
			w.PlainItem(m.Name+": ", m.Progress.Line(w.Width-len(m.Name)-2))
		}
	}
}

// describeArchive says how far a group's WAL archive is behind, and to which times the group can be restored.
func describeArchive(g view.Group) (lines []string) {
	a := g.Archive
	switch {
	case a == nil:
		return nil
	case a.Until.IsZero() && !a.From.IsZero(): // The backup's WAL is archived, but it contains no transaction.
	case a.Until.IsZero():
		lines = append(lines, "no WAL is archived yet")
	case a.Behind == nil:
		lines = append(lines, "the last archived transaction is from "+Time(a.Until))
	default:
		lines = append(lines, fmt.Sprintf("the archive is %s behind, its last transaction is from %s",
			progress.Size(*a.Behind), Time(a.Until)))
	}
	if !a.From.IsZero() && a.To.IsZero() {
		lines = append(lines, "recoverable to the end of the archive only, with --to latest")
	} else if !a.From.IsZero() {
		lines = append(lines, fmt.Sprintf("recoverable from %s to %s", Time(a.From), Time(a.To)))
		for _, p := range a.Discarded {
			lines = append(lines, fmt.Sprintf("except from %s to %s, which a restore has discarded",
				Time(p.From), Time(p.To)))
		}
	} else if a.Backups {
		lines = append(lines, "no backup can restore the current data; 'matriarch backup list' says why")
	}
	return append(lines, DescribeRestoreTests(a)...)
}

// DescribeRestoreTests returns a line for each backup repository that says when a restore test from that repository
// last succeeded.
func DescribeRestoreTests(a *view.Archive) (lines []string) {
	if a == nil {
		return nil
	}
	for _, p := range a.PassedTests {
		from := ""
		if len(a.PassedTests) > 1 {
			from = " from " + wording.RepositoryName(p.Repo)
		}
		if p.At.IsZero() {
			lines = append(lines, "no restore test"+from+" has passed yet; run 'matriarch backup test'")
		} else {
			lines = append(lines, "the last restore test"+from+" passed at "+Time(p.At))
		}
	}
	return lines
}

func memberTable(cluster view.Cluster, columns tty.Columns[view.Member], width int) tty.Table {
	t := columns.Table()
	t.Indent = 4
	members := func(id fsm.GroupID) {
		for _, m := range cluster.Members {
			if m.Group != id {
				continue
			}
			if cluster.Summary.Stale && m.Role == view.RolePrimary {
				m.Role = wasPrimary
			}
			r, grade := columns.Row(m), worstGrade(cluster, func(t view.Problem) bool { return t.Node == m.Name })
			r.Sign, r.Style = "  "+grade.Sign(), GradeStyle(grade)
			if grade == "" && m.Role == view.RolePrimary {
				r.Style = tty.Bold
			}
			switch {
			case m.Silent && cluster.Summary.Stale:
				r.Sign, r.Style = "  ?", tty.Yellow
			case m.Silent:
				r.Sign, r.Style = "  X", tty.Red
			}
			t.Rows = append(t.Rows, r, tty.Row{Sign: "      ", Text: m.Progress.Line(width - 6)})
		}
	}
	for _, g := range cluster.Groups {
		writes, style := WritesText(cluster, g)
		lines := append([]string{writes + ", automatic failover " + AutoFailoverText(g)},
			DescribeOperations(cluster, g)...)
		heading := "Cluster: "
		if cluster.ShowsGroups {
			heading = fmt.Sprintf("Group %d (%s): ", g.ID, GroupKind(g))
		}
		t.Rows = append(t.Rows, tty.Row{Sign: heading, Text: strings.Join(lines, "\n"), Style: style})
		members(g.ID)
		t.Rows = append(t.Rows, tty.Row{Sign: "    ", Text: strings.Join(describeArchive(g), "\n")})
	}
	if slices.ContainsFunc(cluster.Members, func(m view.Member) bool { return m.Role == view.RoleArbiter }) {
		t.Rows = append(t.Rows, tty.Row{Text: "Arbiters:"})
		members(fsm.NoGroup)
	}
	return t
}

// wasPrimary is shown as the role of a primary when the displayed cluster state is stale.
const wasPrimary = "was Primary"
