package host

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/internal/takeover"
	"matriarch/internal/util/tty"
)

func renderAllFindings(w tty.Stream, all takeover.Findings) {
	table := tty.Table{Header: []string{"VERDICT", "SOURCE", "KEY", "DETAIL"}}
	for _, x := range all {
		detail := strings.TrimPrefix(x.Values+": "+x.Detail, ": ")
		table.Rows = append(table.Rows, tty.Row{Cells: []string{string(x.Verdict), string(x.Source), x.Key, detail}})
	}
	w.Table(table)
}

// renderMainFindings prints what to do, and what changes. Keys that change for the same reason share a line. The
// command's error lists the refusals.
func renderMainFindings(w tty.Stream, all takeover.Findings) {
	w.Linef("What you must do:")
	for i, x := range all.Select(takeover.ToDo) {
		w.PlainItem(fmt.Sprintf("  %d. ", i+1), x.Detail)
	}
	w.Linef("\nWhat changes:")
	changed := all.Select(takeover.Changed)
	for len(changed) > 0 {
		first := changed[0]
		var keys []string
		changed = slices.DeleteFunc(changed, func(x takeover.Finding) bool {
			if x.Detail == first.Detail {
				keys = append(keys, x.Key)
			}
			return x.Detail == first.Detail
		})
		if len(keys) == 1 && first.Values != "" {
			keys[0] += " = " + first.Values
		}
		w.PlainItem("  - ", strings.Join(keys, ", ")+": "+first.Detail)
	}
	var dropped []string
	for _, x := range all.Select(takeover.Dropped) {
		path := strings.Split(x.Key, ".")
		dropped = append(dropped, strings.Join(path[:min(len(path), 2)], "."))
	}
	slices.Sort(dropped)
	w.Linef("\nNo longer used:\n  %s\n", strings.Join(slices.Compact(dropped), ", "))
}
