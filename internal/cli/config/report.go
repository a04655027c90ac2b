package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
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
			fmt.Fprintf(w, "not yet applied on %s: the change is applied there as soon as possible\n",
				strings.Join(behind, ", "))
		}
		warnOfOverrides(w, p.Changes)
		switch {
		case isDryRun:
			fmt.Fprintln(w, "nothing was changed")
		case endsTrial && p.NeedsRestart():
			fmt.Fprintln(w, "Matriarch restarts PostgreSQL on that standby to restore the previous values")
		case p.TrialNode != "" && !endsTrial:
			fmt.Fprintf(w, "the values are temporary: the trial ends at %s, or earlier with "+
				"'matriarch config try --end --node %s'\n",
				render.Time(p.TrialEnd),
				p.TrialNode)
		case p.NeedsRestart():
			fmt.Fprintln(w, "some parameters require a restart: run 'matriarch restart --all --pending'")
		}
	})
}

// warnOfOverrides names the changed parameters that keep their values on some nodes, because a node's configuration
// file overrides them, and explains how to remove the override.
func warnOfOverrides(w tty.Stream, changes []ops.ParameterChange) {
	var items []string
	for _, c := range changes {
		if c.FallbackFile != "" && c.AlterSystemValue == "" {
			w.Linef("note: %s also sets %s on %s, so PostgreSQL's default does not apply: remove the line there, or "+
				"set a value", c.FallbackFile, c.Name, strings.Join(c.Nodes, ", "))
		}
		if c.NodeValue != "" && c.NodeValue != c.New && c.AlterSystemValue == "" {
			items = append(items, c.Name+" on "+strings.Join(c.Nodes, ", "))
		}
	}
	if len(items) > 0 {
		warning := message.Format("the new value is not in effect where a node's configuration file sets the "+
			"parameter: %s;\nHINT: remove the parameter from those files, then run 'matriarch reload'. 'matriarch "+
			"config import' moves the files' current values into the cluster state, and replaces values set here.",
			strings.Join(items, "; "))
		w.Linef("warning: %s", warning.Lines())
	}
}

// renderChanges prints a table of parameter changes, which must be sorted by name. The table has a column of node names
// only if a parameter's change differs between nodes.
func renderChanges(w tty.Stream, changes []ops.ParameterChange) {
	header, columns := []string{"Parameter", "Current", "New", "Takes effect", "Nodes"}, 4
	var rows [][]string
	for i, c := range changes {
		if i > 0 && c.Name == changes[i-1].Name {
			columns = 5
		}
		next, when := cmp.Or(c.New, "''"), c.When
		if c.Default {
			next = "the default"
		}
		if c.FallbackFile != "" {
			next = "as in " + c.FallbackFile
		}
		switch {
		case c.AlterSystemValue != "" && c.AlterSystemValue != c.New:
			when = "no: ALTER SYSTEM overrides it with " + truncateValue(c.AlterSystemValue)
		case c.NodeValue == "" || c.AlterSystemValue != "":
		case c.NodeValue == c.New:
			when = "same value in the node's configuration file"
		default:
			when = "no: the node's configuration file overrides it with " + truncateValue(c.NodeValue)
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
		fmt.Fprintln(w, "\nPostgreSQL parameters:")
		w.Grid("", render.GridTable(w, []string{"Scope", "Parameter", "Value"}, rows), "Scope")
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
