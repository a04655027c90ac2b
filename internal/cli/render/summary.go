package render

import (
	"slices"
	"strings"
	"time"

	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// GradeStyle colours only what pages a person.
func GradeStyle(g view.Grade) tty.Style {
	return map[view.Grade]tty.Style{view.Down: tty.Red, view.Risk: tty.Yellow}[g]
}

// Summary prints the first lines of status and list: whether clients can write, whether that is current, what Matriarch does, what
// the reader does, and what changed last.
func Summary(w tty.Stream, f view.Cluster) {
	s := f.Summary
	w.Item(GradeStyle(s.Grade), strings.TrimLeft(s.Sign+" ", " "), LocalTimes(s.Headline))
	seen := Time(f.At) + " by " + f.AnsweredBy
	if s.Age >= time.Second {
		seen += ", which heard the Raft leader " + view.Span(s.Age) + " before"
	}
	w.Item(tty.Plain, "  Seen  ", seen)
	w.Item(tty.Plain, "  Now   ", LocalTimes(s.Now))
	NextStep(w, s.You, s.Runbook)
	w.Item(tty.Plain, "  Last  ", LocalTimes(s.Last))
}

func NextStep(w tty.Stream, next, runbook string) {
	w.Item(tty.Plain, "  You   ", LocalTimes(next))
	if runbook != "" && !strings.Contains(next, "matriarch runbook") {
		w.Item(tty.Plain, "  Help  ", "matriarch runbook "+runbook)
	}
}

// Problems prints every trouble with the reader's next step, unless the summary has it. In full it adds since when, what Matriarch
// does, and the runbook, except to notes.
func Problems(w tty.Stream, f view.Cluster, full bool) {
	for _, t := range f.Findings {
		w.Item(GradeStyle(t.Grade), t.Grade.Sign()+" ", LocalTimes(t.Text))
		full := full && t.Grade != view.Note
		if full && !t.Since.IsZero() {
			w.Item(tty.Plain, "  Since ", Time(t.Since))
		}
		if full && t.Does != f.Summary.Now {
			w.Item(tty.Plain, "  Now   ", LocalTimes(t.Does))
		}
		switch {
		case t.Next == f.Summary.You:
		case full:
			NextStep(w, t.Next, t.Runbook)
		default:
			w.Item(tty.Plain, "  -> ", LocalTimes(t.Next))
		}
	}
}

// gravest is the grade of the first trouble that matches and is more than a note; empty: there is none.
func gravest(f view.Cluster, match func(view.Problem) bool) view.Grade {
	if i := slices.IndexFunc(f.Findings, match); i >= 0 && f.Findings[i].Grade != view.Note {
		return f.Findings[i].Grade
	}
	return ""
}

// ServesWrites is false, too, where that is not known.
func ServesWrites(f view.Cluster, g view.Group) bool {
	return g.Open && !f.Summary.Old && gravest(f, func(t view.Problem) bool { return t.Group == g.ID }) != view.Down
}

// MayWrite reports whether the group's gravest trouble leaves open if clients can write.
func MayWrite(f view.Cluster, g view.Group) bool {
	i := slices.IndexFunc(f.Findings, func(t view.Problem) bool { return t.Group == g.ID })
	return i >= 0 && f.Findings[i].Uncertain()
}

// WritesText says whether clients can write to a group.
func WritesText(f view.Cluster, g view.Group) (string, tty.Style) {
	switch {
	case f.Summary.Old:
		return "state unknown", tty.Yellow
	case ServesWrites(f, g):
		return "takes writes", tty.Plain
	case MayWrite(f, g):
		return "WRITES IN DOUBT", tty.Red
	}
	return "NO WRITES", tty.Red
}

func AutomaticText(g view.Group) string {
	switch {
	case g.Maintenance != nil:
		return "OFF (maintenance)"
	case g.Paused:
		return "OFF"
	}
	return "on"
}

func GroupKind(g view.Group) string {
	if g.ID == 0 {
		return "coordinator"
	}
	return "worker"
}

// DescribeOperations lists a group's operations, running or planned.
func DescribeOperations(f view.Cluster, g view.Group) (out []string) {
	for _, op := range []*view.OperationView{g.Operation, g.Planned} {
		if op != nil {
			out = append(out, operationText(*op, f.At))
		}
	}
	return out
}

func ControlPlane(w tty.Stream, f view.Cluster) {
	w.Item(tty.Plain, "Raft: ", raftText(f.Raft))
	if f.Metadata != nil && f.Metadata.Synced && !f.Summary.Old {
		w.Linef("Citus metadata: in sync, checked %s ago", Age(f.At, f.Metadata.At))
	}
}
