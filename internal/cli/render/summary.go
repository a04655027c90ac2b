package render

import (
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// GradeStyle returns the colour for the severity of a problem. The lowest severity, view.Note, has no colour.
func GradeStyle(g view.Grade) tty.Style {
	return map[view.Grade]tty.Style{view.Down: tty.Red, view.Risk: tty.Yellow}[g]
}

// Summary prints the first lines of the commands "status" and "list". The lines say whether clients can write, how old
// the information is, what Matriarch is doing, what the operator should do, and what changed last.
func Summary(w tty.Stream, cluster view.Cluster) {
	s := cluster.Summary
	w.Item(GradeStyle(s.Grade), strings.TrimLeft(s.Sign+" ", " "), s.Headline)
	seen := Time(cluster.At) + " by " + cluster.AnsweredBy
	if cluster.ClusterName != "" {
		seen += " of cluster " + cluster.ClusterName
	}
	if s.Age >= time.Second {
		seen += ", whose last contact with the Raft leader was " + view.Span(s.Age) + " earlier"
	}
	w.PlainItem("  Seen  ", seen)
	printReaction(w, s.Reaction)
	NextStep(w, s.Next, s.Help)
	w.PlainItem("  Last  ", s.LastChange)
}

func printReaction(w tty.Stream, reaction string) {
	if reaction != "" {
		w.PlainItem("  Now   ", "Matriarch "+reaction)
	}
}

// NextStep prints next, which advises the operator what to do about a problem, and help, which is a command that gives
// more information. Either may be empty.
func NextStep(w tty.Stream, next, help string) {
	w.PlainItem("  Next  ", next)
	w.PlainItem("  Help  ", help)
}

// Problems prints each problem of the cluster with advice for the operator. It omits advice that the summary at the top
// of the output already shows. If verbose is true, it also prints when the problem started, what Matriarch is doing
// about it, and its runbook, except for problems of the lowest severity.
func Problems(w tty.Stream, cluster view.Cluster, verbose bool) {
	for _, t := range view.MergeProblems(cluster.Problems) {
		w.Item(GradeStyle(t.Grade), t.Grade.Sign()+" ", t.Text)
		verbose := verbose && t.Grade != view.Note
		if verbose && !t.Since.IsZero() {
			w.PlainItem("  Since ", Time(t.Since))
		}
		if verbose && t.Reaction != cluster.Summary.Reaction {
			printReaction(w, t.Reaction)
		}
		switch {
		case t.Next == cluster.Summary.Next:
		case verbose:
			NextStep(w, t.Next, t.Help)
		default:
			w.PlainItem("  -> ", t.Next)
		}
	}
}

// worstGrade returns the highest severity among the problems for which match returns true. It returns "" if no problem
// matches, or if all matching problems have the lowest severity, view.Note.
func worstGrade(cluster view.Cluster, match func(view.Problem) bool) view.Grade {
	if i := slices.IndexFunc(cluster.Problems, match); i >= 0 && cluster.Problems[i].Grade != view.Note {
		return cluster.Problems[i].Grade
	}
	return ""
}

// ServesWrites reports whether a group is known to accept writes.
func ServesWrites(cluster view.Cluster, g view.Group) bool {
	worst := worstGrade(cluster, func(t view.Problem) bool { return t.Group == g.ID })
	return g.Open && !g.IsUnmanaged && !cluster.Summary.Stale && worst != view.Down
}

// AreWritesUncertain reports whether the group's most severe problem makes it impossible to determine if the group
// accepts writes.
func AreWritesUncertain(cluster view.Cluster, g view.Group) bool {
	i := slices.IndexFunc(cluster.Problems, func(t view.Problem) bool { return t.Group == g.ID })
	return i >= 0 && cluster.Problems[i].MayStillAcceptWrites()
}

// WritesText returns a short text that says whether clients can write to a group, and the colour for that text.
func WritesText(cluster view.Cluster, g view.Group) (string, tty.Style) {
	switch {
	case cluster.Summary.Stale, g.IsUnmanaged:
		return "state unknown", tty.Yellow
	case ServesWrites(cluster, g):
		return "accepts writes", tty.Plain
	case AreWritesUncertain(cluster, g):
		return "WRITES IN DOUBT", tty.Red
	}
	return "NO WRITES", tty.Red
}

// AutoFailoverText returns a text that begins with "OFF" if a group's automatic failover is disabled. Otherwise it says
// whether writes would resume after the loss of the primary's host: "on", "UNAVAILABLE" or "unknown".
func AutoFailoverText(g view.Group) string {
	switch {
	case g.InTakeover:
		return "OFF (takeover)"
	case g.Maintenance != nil:
		return "OFF (maintenance)"
	case g.Paused:
		return "OFF"
	case g.HasNoSuccessor:
		return "UNAVAILABLE"
	case g.IsStale:
		return "unknown"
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

// DescribeOperations returns a line for the group's running switchover, failover or restart, and a line for its
// scheduled one.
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
	if s := cluster.Sites; s != nil {
		w.PlainItem("Standby site: ", s.Standby+" ("+strings.Join(s.StandbyNodes, ", ")+")")
	}
	if cluster.Metadata != nil && cluster.Metadata.Synced && !cluster.Summary.Stale && !cluster.ContradictsMetadata() {
		w.Linef("Citus metadata: %s, checked %s ago", cluster.Metadata.Verdict(), Age(cluster.At, cluster.Metadata.At))
	}
}
