package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view/wording"
)

// printReport prints the effect of a change of parameters.
func printReport(f *cmdutil.Factory, p *ops.ParameterReport, isDryRun bool) error {
	if p.IsEmpty {
		return f.Done("nothing to change for %s", p.Scope)
	}
	return f.Print(p, func(w tty.Stream) {
		renderChanges(w, p.Changes)
		for _, line := range p.AccessRuleChanges {
			fmt.Fprintln(w, line)
		}
		for _, warning := range p.Warnings {
			fmt.Fprintln(w, "note:", warning)
		}
		for _, name := range p.Overridden {
			fmt.Fprintln(w, "overridden by a more specific setting:", name)
		}
		endsTrial := p.TrialNode != "" && p.TrialEnd.IsZero()
		switch {
		case isDryRun:
		case endsTrial:
			fmt.Fprintf(w, "%s has ended, revision %d\n", p.Scope, p.Revision)
		default:
			fmt.Fprintf(w, "set for %s, revision %d\n", p.Scope, p.Revision)
		}
		if behind := slices.Concat(p.Waiting, p.Unvalidated); len(behind) > 0 {
			fmt.Fprintf(w, "not in force yet on %s: they read it as soon as they can\n", strings.Join(behind, ", "))
		}
		switch {
		case isDryRun:
			fmt.Fprintln(w, "nothing was changed")
		case endsTrial && p.NeedsRestart():
			fmt.Fprintln(w, "PostgreSQL restarts there to restore the former values")
		case p.TrialNode != "" && !endsTrial:
			fmt.Fprintf(w, "it ends at %s, or with 'matriarch config try --end --node %s'\n", render.Time(p.TrialEnd),
				p.TrialNode)
		case p.NeedsRestart():
			fmt.Fprintln(w, "parameters that need a restart wait for 'matriarch restart --all --pending'")
		}
	})
}

// renderChanges prints a table of parameter changes, which must be sorted by name. The table has a column of node names
// only if a parameter's change differs between nodes.
func renderChanges(w tty.Stream, changes []ops.ParameterChange) {
	header, columns := []string{"Parameter", "Now", "Then", "Takes effect", "On"}, 4
	var rows [][]string
	for i, c := range changes {
		if i > 0 && c.Name == changes[i-1].Name {
			columns = 5
		}
		next, when := cmp.Or(c.New, "''"), c.When
		if c.Default {
			next = "the default"
		}
		switch {
		case c.AlterSystemValue != "" && c.AlterSystemValue != c.New:
			when = "not here: ALTER SYSTEM has set " + truncateValue(c.AlterSystemValue)
		case c.NodeValue == "" || c.AlterSystemValue != "":
		case c.NodeValue == c.New:
			when = "as the node's own file has it"
		default:
			when = "not here: the node's own file says " + truncateValue(c.NodeValue)
		}
		rows = append(rows, []string{
			c.Name, truncateValue(c.Current), truncateValue(next), when, strings.Join(c.Nodes, ", "),
		})
	}
	if len(rows) > 0 {
		render.Grid(w, header[:columns], rows)
	}
}

// renderParameters prints the PostgreSQL parameters, pg_hba.conf lines and pg_ident.conf lines that are set in the
// replicated state, grouped by the servers that they apply to.
func renderParameters(w tty.Stream, s *fsm.State) {
	var rows [][]string
	scopes := s.Cluster.Parameters.Scopes
	for _, scope := range slices.Sorted(maps.Keys(scopes)) {
		p, servers := scopes[scope], wording.ScopeName(s, scope)
		for _, name := range slices.Sorted(maps.Keys(p.Values)) {
			rows = append(rows, []string{servers, name, p.Values[name]})
		}
		for _, line := range p.HBA {
			rows = append(rows, []string{servers, "pg_hba.conf", line})
		}
		for _, line := range p.Ident {
			rows = append(rows, []string{servers, "pg_ident.conf", line})
		}
	}
	if len(rows) > 0 {
		fmt.Fprintln(w, "\nPostgreSQL's parameters:")
		w.Grid("", render.GridTable(w, []string{"For", "Parameter", "Value"}, rows), "For")
	}
}

// truncateValue shortens a parameter's value to 32 characters, so that it fits a table cell.
func truncateValue(s string) string {
	const most = 32
	if r := []rune(s); len(r) > most {
		return string(r[:most-1]) + "…"
	}
	return s
}
