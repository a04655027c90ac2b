package render

import (
	"fmt"
	"slices"

	"matriarch/internal/progress"
	"matriarch/internal/tty"
)

// Grid prints a GridTable, with borders if they fit. A line separates rows that differ in the column Group.
func Grid(w tty.Stream, header []string, rows [][]string, right ...string) {
	w.Grid("", GridTable(w, header, rows, right...), "Group")
}

// GridTable returns a table in which the columns named in right are aligned right. --columns applies if the table has
// all columns that the flag names.
func GridTable(w tty.Stream, header []string, rows [][]string, right ...string) tty.Table {
	all := GridColumns(header, right...)
	if shown := all.For(w); len(shown) >= len(w.Columns) {
		return shown.Table(rows...)
	}
	return all.Table(rows...)
}

// GridColumns returns the columns of a table whose rows are slices of strings.
func GridColumns(header []string, right ...string) (all tty.Columns[[]string]) {
	for i, h := range header {
		all = append(all, tty.Column[[]string]{
			Header: h, Right: slices.Contains(right, h), Cell: func(row []string) string { return row[i] },
		})
	}
	return all
}

// Pairs prints "key: value" lines with the values in one column; empty values are left out.
func Pairs(w tty.Stream, kv ...string) {
	width := 0
	for i := 0; i < len(kv); i += 2 {
		if kv[i+1] != "" {
			width = max(width, len(kv[i]))
		}
	}
	for i := 0; i < len(kv); i += 2 {
		w.PlainItem(fmt.Sprintf("%-*s  ", width+1, kv[i]+":"), kv[i+1])
	}
}

// Step is a progress line without figures.
func Step(name, what string) progress.Task {
	return progress.Task{Name: name, Stats: progress.Stats{Activity: what}}
}
