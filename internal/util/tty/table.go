package tty

import (
	"slices"
	"sort"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
)

// Table is the header and the rows of a text table.
type Table struct {
	Header []string
	Right  []string // the headers of columns that are aligned right
	Indent int      // the width reserved for Row.Sign at the start of each row
	Rows   []Row
}

// Row holds the cells of a table's row. A row without cells shows Text across all columns.
type Row struct {
	Sign  string // a marker such as "!", printed before the row
	Cells []string
	Text  string
	Style Style
}

const columnGap = "  "

// Table prints a table without borders, and never truncates a cell. On a narrow terminal it wraps the widest cells. If
// the table still does not fit, it prints one line for each cell, as psql's expanded display does.
func (s Stream) Table(t Table) {
	rows, fits := t.layOut(0, s.Width)
	if !fits { // The search finds the greatest width of a cell with which the table fits, or else 0.
		cellWidth := sort.Search(s.Width, func(i int) bool {
			_, fits := t.layOut(i+1, s.Width)
			return !fits
		})
		rows, fits = t.layOut(cellWidth, s.Width)
	}
	for i, r := range t.rowsWithHeader() {
		switch {
		case r.Cells == nil:
			s.Item(r.Style, r.Sign, r.Text)
		case fits:
			for _, line := range rows[i] {
				s.println(r.Style, text.Pad(r.Sign, t.Indent, ' ')+line)
				r.Sign = ""
			}
		case i > 0:
			s.printExpandedRow(t, r)
		}
	}
}

func (t Table) rowsWithHeader() []Row { return append([]Row{{Cells: t.Header}}, t.Rows...) }

// layOut returns the lines of the header and of each row, with the cells wrapped at cellWidth. It reports whether they
// fit a terminal of the given width. A width of 0 means unlimited.
func (t Table) layOut(cellWidth, width int) (rows [][]string, fits bool) {
	w := t.newWriter(table.Style{Box: table.BoxStyle{PaddingRight: columnGap}})
	for _, r := range t.rowsWithHeader() {
		row, height := wrapCells(r.Cells, cellWidth)
		if height > 0 {
			w.AppendRow(row)
		}
		rows = append(rows, make([]string, height))
	}
	out := w.Render()
	lines := strings.Split(out, "\n")
	for _, row := range rows {
		lines = lines[copy(row, lines):]
	}
	return rows, width == 0 || t.Indent+text.LongestLineLen(out)-len(columnGap) <= width
}

func (t Table) newWriter(style table.Style) table.Writer {
	var columns []table.ColumnConfig
	for i, h := range t.Header {
		if slices.Contains(t.Right, h) {
			columns = append(columns,
				table.ColumnConfig{Number: i + 1, Align: text.AlignRight, AlignHeader: text.AlignRight})
		}
	}
	w := table.NewWriter()
	w.SetStyle(style)
	w.SetColumnConfigs(columns)
	return w
}

// wrapCells returns the cells wrapped at the given width, and the number of lines of the highest one.
func wrapCells(cells []string, width int) (row table.Row, height int) {
	for _, cell := range cells {
		lines := wrap(cell, width)
		row = append(row, strings.Join(lines, "\n"))
		height = max(height, len(lines))
	}
	return row, height
}

func (s Stream) printExpandedRow(t Table, r Row) {
	width := text.LongestLineLen(strings.Join(t.Header, "\n"))
	for i, cell := range r.Cells {
		s.Item(r.Style, text.Pad(r.Sign, t.Indent, ' ')+text.Pad(t.Header[i], width, ' ')+columnGap, cell)
		r.Sign = ""
	}
	s.println(Plain, "")
}

// Grid prints a table with a title and borders. The borders are omitted if the terminal is too narrow for them. If
// separateBy is the header of a column, a horizontal line is drawn wherever that column's value changes.
func (s Stream) Grid(title string, t Table, separateBy string) {
	style := table.StyleDefault
	style.Format.Header, style.Title.Format = text.FormatDefault, text.FormatDefault
	g := t.newWriter(style)
	g.SetTitle("%s", replaceControls(title))
	header, _ := wrapCells(t.Header, 0)
	g.AppendHeader(header)
	key := slices.Index(t.Header, separateBy)
	for i, r := range t.Rows {
		if key >= 0 && i > 0 && t.Rows[i-1].Cells[key] != r.Cells[key] {
			g.AppendSeparator()
		}
		row, _ := wrapCells(r.Cells, 0)
		g.AppendRow(row)
	}
	if out := g.Render(); s.Width == 0 || text.LongestLineLen(out) <= s.Width {
		s.println(Plain, out)
		return
	}
	s.Item(Plain, "", title)
	s.Table(t)
}
