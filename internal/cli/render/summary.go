package render

import (
	"slices"
	"strings"
	"time"

	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// GradeStyle returns the colour for a problem's grade. Notes have none.
func GradeStyle(g view.Grade) tty.Style {
	return map[view.Grade]tty.Style{view.Down: tty.Red, view.Risk: tty.Yellow}[g]
}

// Summary prints the first lines of status and list: whether clients can write, how current that is, what Matriarch is
// doing, what the operator should do, and the last change.
func Summary(w tty.Stream, cluster view.Cluster) {
	s := cluster.Summary
	w.Item(GradeStyle(s.Grade), strings.TrimLeft(s.Sign+" ", " "), s.Headline)
	seen := Time(cluster.At) + " by " + cluster.AnsweredBy
	if s.Age >= time.Second {
		seen += ", which heard the Raft leader " + view.Span(s.Age) + " before"
	}
	w.PlainItem("  Seen  ", seen)
	w.PlainItem("  Now   ", s.Reaction)
	NextStep(w, s.Next, s.Help)
	w.PlainItem("  Last  ", s.LastChange)
}

// NextStep prints the operator's next step, and the command for help. Either may be empty.
func NextStep(w tty.Stream, next, help string) {
	w.PlainItem("  You   ", next)
	w.PlainItem("  Help  ", help)
}

// Problems prints each problem with the operator's next step, unless the summary has that step. With full, it adds the
// start time, Matriarch's action and the runbook to each problem that is more than a note.
func Problems(w tty.Stream, cluster view.Cluster, full bool) {
	for _, t := range cluster.Problems {
		w.Item(GradeStyle(t.Grade), t.Grade.Sign()+" ", t.Text)
		full := full && t.Grade != view.Note
		if full && !t.Since.IsZero() {
			w.PlainItem("  Since ", Time(t.Since))
		}
		if full && t.Reaction != cluster.Summary.Reaction {
			w.PlainItem("  Now   ", t.Reaction)
		}
		switch {
		case t.Next == cluster.Summary.Next:
		case full:
			NextStep(w, t.Next, t.Help)
		default:
			w.PlainItem("  -> ", t.Next)
		}
	}
}

// worstGrade returns the grade of the gravest matching problem, or "" if only notes match.
func worstGrade(cluster view.Cluster, match func(view.Problem) bool) view.Grade {
	if i := slices.IndexFunc(cluster.Problems, match); i >= 0 && cluster.Problems[i].Grade != view.Note {
		return cluster.Problems[i].Grade
	}
	return ""
}

// ServesWrites reports whether a group is known to take writes.
func ServesWrites(cluster view.Cluster, g view.Group) bool {
	worst := worstGrade(cluster, func(t view.Problem) bool { return t.Group == g.ID })
	return g.Open && !cluster.Summary.Stale && worst != view.Down
}

// MayWrite reports whether the group's gravest problem leaves it uncertain if clients can write.
func MayWrite(cluster view.Cluster, g view.Group) bool {
	i := slices.IndexFunc(cluster.Problems, func(t view.Problem) bool { return t.Group == g.ID })
	return i >= 0 && cluster.Problems[i].MayStillAcceptWrites()
}

// WritesText says whether clients can write to a group.
func WritesText(cluster view.Cluster, g view.Group) (string, tty.Style) {
	switch {
	case cluster.Summary.Stale:
		return "state unknown", tty.Yellow
	case ServesWrites(cluster, g):
		return "takes writes", tty.Plain
	case MayWrite(cluster, g):
		return "WRITES IN DOUBT", tty.Red
	}
	return "NO WRITES", tty.Red
}

// AutomaticText says whether a group's automatic failover is on.
func AutomaticText(g view.Group) string {
	switch {
	case g.Maintenance != nil:
		return "OFF (maintenance)"
	case g.Paused:
		return "OFF"
	}
	return "on"
}

// GroupKind returns "coordinator" or "worker".
func GroupKind(g view.Group) string {
	if g.ID == 0 {
		return "coordinator"
	}
	return "worker"
}

// DescribeOperations lists a group's operations, running or planned.
func DescribeOperations(cluster view.Cluster, g view.Group) (out []string) {
	for _, op := range []*view.OperationView{g.Operation, g.Planned} {
		if op != nil {
			out = append(out, OperationText(*op, cluster.At))
		}
	}
	return out
}

// ControlPlane prints the state of Raft and of the Citus metadata.
func ControlPlane(w tty.Stream, cluster view.Cluster) {
	w.PlainItem("Raft: ", raftText(cluster.Raft))
	if cluster.Metadata != nil && cluster.Metadata.Synced && !cluster.Summary.Stale {
		w.Linef("Citus metadata: in sync, checked %s ago", Age(cluster.At, cluster.Metadata.At))
	}
}
