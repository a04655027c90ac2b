package render

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

var MemberColumns = tty.Columns[view.Member]{
	{Header: "Group", Below: 1, Right: true, Cell: GroupNumber}, // a terminal has it in the headings
	{Header: "Member", Cell: func(m view.Member) string { return m.Name }},
	{Header: "Host", From: 120, Cell: func(m view.Member) string { return m.Host }},
	{Header: "Role", Cell: func(m view.Member) string { return m.Role }},
	{Header: "State", Cell: StateText},
	{Header: "Lag", Below: 120, Right: true, Cell: func(m view.Member) string { return lagText(m, GreaterLag(m)) }},
	{Header: "TL", From: 120, Right: true, Cell: func(m view.Member) string { return TimelineText(m.Timeline) }},
	{Header: "Receive LSN", From: 200, Right: true, Cell: func(m view.Member) string { return m.ReceiveLSN }},
	{Header: "Receive lag", From: 120, Right: true, Cell: func(m view.Member) string { return lagText(m, m.ReceiveLag) }},
	{Header: "Replay LSN", From: 200, Right: true, Cell: func(m view.Member) string { return m.ReplayLSN }},
	{Header: "Replay lag", From: 120, Right: true, Cell: func(m view.Member) string { return lagText(m, m.ReplayLag) }},
	{Header: "Zone", From: 200, Cell: func(m view.Member) string { return m.Zone }},
	{Header: "Tags", From: 200, Cell: func(m view.Member) string { return TagText(m.Tags) }},
	{Header: "Version", From: 200, Cell: func(m view.Member) string { return m.Version }},
}

// pipedColumns are patronictl's, in its order, on which scripts rely.
var pipedColumns = []string{"group", "member", "host", "role", "state", "tl", "receive_lsn", "receive_lag", "replay_lsn", "replay_lag", "tags"}

func GreaterLag(m view.Member) *int64 {
	if m.ReplayLag == nil || m.ReceiveLag != nil && *m.ReceiveLag > *m.ReplayLag {
		return m.ReceiveLag
	}
	return m.ReplayLag
}

// List prints the summary, the members and the troubles.
func List(w io.Writer, f view.Cluster, columns ...string) {
	tty.Of(w).Answer(func(w tty.Stream) { Summary(w, f) }, func(w tty.Stream) { Members(w, f, columns) })
}

func Members(w tty.Stream, f view.Cluster, columns []string) {
	if w.Width == 0 {
		renderMemberGrid(w, f, columns)
	} else {
		fmt.Fprintln(w)
		w.Table(memberTable(f, MemberColumns.Pick(columns, w.Width), w.Width))
		fmt.Fprintln(w)
	}
	Problems(w, f, false)
	ControlPlane(w, f)
}

func renderMemberGrid(w tty.Stream, f view.Cluster, columns []string) {
	title := ""
	if len(columns) == 0 {
		title, columns = "Cluster: "+f.ClusterID, pipedColumns
	}
	w.Grid(title, MemberColumns.Pick(columns, 0).Table(f.Members...), slices.Index(columns, "group"))
	Activity(w, f)
}

// Activity prints the operations of all groups, and the progress of all members.
func Activity(w tty.Stream, f view.Cluster) {
	for _, g := range f.Groups {
		for _, text := range append(archiveOf(f, g), DescribeOperations(f, g)...) {
			w.Item(tty.Plain, fmt.Sprintf("Group %d: ", g.ID), text)
		}
	}
	for _, m := range f.Members {
		if !f.Summary.Old {
			w.Item(tty.Plain, m.Name+": ", m.Progress.Line(w.Width-len(m.Name)-2))
		}
	}
}

// archiveOf says how far a group's archive is behind, and what can be restored.
func archiveOf(f view.Cluster, g view.Group) (lines []string) {
	a := g.Archive
	switch {
	case a == nil:
		return nil
	case a.Until.IsZero():
		lines = append(lines, "no WAL is archived yet")
	case a.Behind == nil:
		lines = append(lines, fmt.Sprintf("the newest archived WAL is %s old", Age(f.At, a.Until)))
	default:
		lines = append(lines, fmt.Sprintf("the archive is %s behind, its newest WAL is %s old", SizeText(*a.Behind), Age(f.At, a.Until)))
	}
	if !a.From.IsZero() && a.To.IsZero() {
		lines = append(lines, "recoverable to the end of the archive only, with --to latest")
	} else if !a.From.IsZero() {
		lines = append(lines, fmt.Sprintf("recoverable from %s to %s", Time(a.From), Time(a.To)))
	} else if a.Backups {
		lines = append(lines, "not recoverable to the present; 'matriarch backup list' says why")
	}
	return append(lines, DescribeProofs(a)...)
}

// DescribeProofs says for each repository when a restore was last proved by a restore test.
func DescribeProofs(a *view.Archive) (lines []string) {
	if a == nil {
		return nil
	}
	for _, p := range a.Proofs {
		from := ""
		if len(a.Proofs) > 1 {
			from = " from " + fsm.Repository{ID: p.Repo}.Name()
		}
		if p.At.IsZero() {
			lines = append(lines, "no restore"+from+" has been proved yet; 'matriarch backup test' tries one")
		} else {
			lines = append(lines, "a restore"+from+" was last proved at "+Time(p.At))
		}
	}
	return lines
}

func memberTable(f view.Cluster, columns tty.Columns[view.Member], width int) tty.Table {
	t := columns.Table()
	t.Indent = 4
	members := func(id fsm.GroupID) {
		for _, m := range f.Members {
			if m.Group != id {
				continue
			}
			if f.Summary.Old && m.Role == view.RolePrimary {
				m.Role = wasPrimary
			}
			r, grade := columns.Row(m), gravest(f, func(t view.Problem) bool { return t.Node == m.Name })
			if r.Sign, r.Style = "  "+grade.Sign(), GradeStyle(grade); grade == "" && m.Role == view.RolePrimary {
				r.Style = tty.Bold
			}
			if grade == "" && m.Silent {
				r.Sign, r.Style = "  ?", tty.Yellow
			}
			t.Rows = append(t.Rows, r, tty.Row{Sign: "      ", Text: m.Progress.Line(width - 6)})
		}
	}
	for _, g := range f.Groups {
		writes, style := WritesText(f, g)
		lines := append([]string{writes + ", automatic failover " + AutomaticText(g)}, DescribeOperations(f, g)...)
		t.Rows = append(t.Rows, tty.Row{Sign: fmt.Sprintf("Group %d (%s): ", g.ID, GroupKind(g)), Text: strings.Join(lines, "\n"), Style: style})
		members(g.ID)
		t.Rows = append(t.Rows, tty.Row{Sign: "    ", Text: strings.Join(archiveOf(f, g), "\n")})
	}
	if slices.ContainsFunc(f.Members, func(m view.Member) bool { return m.Role == view.RoleArbiter }) {
		t.Rows = append(t.Rows, tty.Row{Text: "No group:"})
		members(fsm.NoGroup)
	}
	return t
}

// wasPrimary is the role of a primary in an old picture.
const wasPrimary = "was Primary"
