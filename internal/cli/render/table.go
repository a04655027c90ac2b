package render

import (
	"fmt"
	"io"
	"slices"

	"matriarch/internal/progress"
	"matriarch/internal/tty"
)

// Grid prints a table, with borders if they fit. A line separates rows that differ in the column separateBy, unless
// that is -1. The columns named in right are aligned right. --columns applies if the table has all columns that it
// names.
func Grid(w io.Writer, title string, header []string, rows [][]string, separateBy int, right ...string) {
	s, all := tty.Of(w), GridColumns(header, right...)
	shown := all.Pick(s.Columns, 0)
	if len(shown) < len(s.Columns) {
		shown = all
	}
	t := shown.Table(rows...)
	if separateBy >= 0 {
		separateBy = slices.Index(t.Header, header[separateBy])
	}
	s.Grid(title, t, separateBy)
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
func Pairs(w io.Writer, kv ...string) {
	width := 0
	for i := 0; i < len(kv); i += 2 {
		if kv[i+1] != "" {
			width = max(width, len(kv[i]))
		}
	}
	for i := 0; i < len(kv); i += 2 {
		tty.Of(w).Item(tty.Plain, fmt.Sprintf("%-*s  ", width+1, kv[i]+":"), kv[i+1])
	}
}

// Step is a progress line without figures.
func Step(name, what string) progress.Task {
	return progress.Task{Name: name, Stats: progress.Stats{What: what}}
}
