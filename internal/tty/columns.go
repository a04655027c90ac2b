package tty

import (
	"cmp"
	"slices"
	"strings"
)

// Column is one that a table of Ts can have.
type Column[T any] struct {
	Header      string
	From, Below int // the widths of terminals that show it unasked; 0: no limit
	Right       bool
	Cell        func(T) string
}

// Name is what the user calls the column.
func (c Column[T]) Name() string { return strings.ReplaceAll(strings.ToLower(c.Header), " ", "_") }

// Columns are the columns of one table.
type Columns[T any] []Column[T]

// Names lists their names.
func (cs Columns[T]) Names() (names []string) {
	for _, c := range cs {
		names = append(names, c.Name())
	}
	return names
}

// Pick returns the columns that are named, or else those for the width. A pipe has any width.
func (cs Columns[T]) Pick(names []string, width int) (out Columns[T]) {
	if len(names) == 0 {
		width = cmp.Or(width, 1<<16)
		return slices.DeleteFunc(slices.Clone(cs), func(c Column[T]) bool { return width < c.From || c.Below > 0 && width >= c.Below })
	}
	for _, name := range names {
		if i := slices.Index(cs.Names(), name); i >= 0 {
			out = append(out, cs[i])
		}
	}
	return out
}

// Row is the row of one value.
func (cs Columns[T]) Row(v T) (r Row) {
	for _, c := range cs {
		r.Cells = append(r.Cells, c.Cell(v))
	}
	return r
}

// Table has a row for each value.
func (cs Columns[T]) Table(values ...T) (t Table) {
	for _, c := range cs {
		if t.Header = append(t.Header, c.Header); c.Right {
			t.Right = append(t.Right, c.Header)
		}
	}
	for _, v := range values {
		t.Rows = append(t.Rows, cs.Row(v))
	}
	return t
}
