package tty

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

// Column describes one column of a table whose rows are values of T.
type Column[T any] struct {
	Header string
	// By default the column is shown if the terminal's width is at least MinWidth and less than WidthLimit. 0 means no
	// limit.
	MinWidth, WidthLimit int
	Right                bool
	Cell                 func(T) string
}

// Name returns the name by which the user selects the column.
func (c Column[T]) Name() string { return strings.ReplaceAll(strings.ToLower(c.Header), " ", "_") }

// Columns are the columns of one table.
type Columns[T any] []Column[T]

// Names returns the names of the columns.
func (cs Columns[T]) Names() (names []string) {
	for _, c := range cs {
		names = append(names, c.Name())
	}
	return names
}

// Pick returns the columns with the given names. If names is empty, it returns the default columns for a terminal of
// the given width. A width of 0 means unlimited.
func (cs Columns[T]) Pick(names []string, width int) (out Columns[T]) {
	if len(names) == 0 {
		width = cmp.Or(width, 1<<16)
		return slices.DeleteFunc(slices.Clone(cs), func(c Column[T]) bool {
			return width < c.MinWidth || c.WidthLimit > 0 && width >= c.WidthLimit
		})
	}
	for _, name := range names {
		if i := slices.Index(cs.Names(), name); i >= 0 {
			out = append(out, cs[i])
		}
	}
	return out
}

// OnRequest is the MinWidth of a column that appears only if the user names it.
const OnRequest = math.MaxInt

// For returns the columns to print on a stream: the columns that the user selected, or else the default columns for the
// stream's width.
func (cs Columns[T]) For(s Stream) Columns[T] { return cs.Pick(s.Columns, s.Width) }

// Row returns the table row for v, with one cell for each column.
func (cs Columns[T]) Row(v T) (r Row) {
	for _, c := range cs {
		r.Cells = append(r.Cells, c.Cell(v))
	}
	return r
}

// Table returns a table with a row for each value.
func (cs Columns[T]) Table(values ...T) (t Table) {
	for _, c := range cs {
		t.Header = append(t.Header, c.Header)
		if c.Right {
			t.Right = append(t.Right, c.Header)
		}
	}
	for _, v := range values {
		t.Rows = append(t.Rows, cs.Row(v))
	}
	return t
}
