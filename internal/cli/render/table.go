package render

import (
	"fmt"
	"slices"

	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
)

// Grid prints rows of strings as a table, with borders if they fit the terminal. A horizontal line separates rows that
// differ in the column "Group". The columns named in rightAligned are aligned right.
func Grid(w tty.Stream, header []string, rows [][]string, rightAligned ...string) {
	w.Grid("", GridTable(w, header, rows, rightAligned...), "Group")
}

// GridTable builds a table from rows of strings. The columns named in rightAligned are aligned right. The user's
// --columns selection applies only if the table has all columns that the flag names.
func GridTable(w tty.Stream, header []string, rows [][]string, rightAligned ...string) tty.Table {
	all := GridColumns(header, rightAligned...)
	if shown := all.For(w); len(shown) >= len(w.Columns) {
		return shown.Table(rows...)
	}
	return all.Table(rows...)
}

// ColumnsFor returns the columns to print on a stream. If showsGroups is false, it omits the column "Group", unless the
// user has selected columns.
func ColumnsFor[T any](w tty.Stream, all tty.Columns[T], showsGroups bool) tty.Columns[T] {
	if showsGroups || len(w.Columns) > 0 {
		return all.For(w)
	}
	return slices.DeleteFunc(all.For(w), func(c tty.Column[T]) bool { return c.Header == "Group" })
}

// GridColumns returns the columns of a table whose rows are slices of strings.
func GridColumns(header []string, rightAligned ...string) (all tty.Columns[[]string]) {
	for i, h := range header {
		all = append(all, tty.Column[[]string]{
			Header: h, Right: slices.Contains(rightAligned, h), Cell: func(row []string) string { return row[i] },
		})
	}
	return all
}

// Pairs prints alternating keys and values as "key: value" lines, with the values aligned in one column. It omits a key
// whose value is empty.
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

// Step returns a progress line that has only a name and a description, and no byte counts.
func Step(name, what string) progress.Task {
	return progress.Task{Name: name, Activity: what}
}
