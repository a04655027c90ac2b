package tty

import (
	"slices"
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
	widths, fits := t.fitColumns(s.Width)
	if fits {
		s.printRow(t, Row{Cells: t.Header}, widths)
	}
	for _, r := range t.Rows {
		switch {
		case r.Cells == nil:
			s.Item(r.Style, r.Sign, r.Text)
		case fits:
			s.printRow(t, r, widths)
		default:
			s.printExpandedRow(t, r)
		}
	}
}

// fitColumns returns the widths of the columns for a terminal of the given width. It reports false if the table does
// not fit even with wrapped cells.
func (t Table) fitColumns(width int) (widths []int, ok bool) {
	widths, least := make([]int, len(t.Header)), make([]int, len(t.Header))
	for _, r := range append([]Row{{Cells: t.Header}}, t.Rows...) {
		for i, cell := range r.Cells {
			for _, line := range wrap(cell, 0) {
				widths[i] = max(widths[i], displayWidth(line))
				for _, p := range phrasePattern.FindAllString(line, -1) {
					// Breaking a quoted command is better than falling back to one line for each cell.
					if p = strings.TrimSpace(p); strings.Contains(p, "'") || strings.HasPrefix(p, "matriarch ") {
						p = slices.MaxFunc(strings.Fields(p), func(a, b string) int {
							return displayWidth(a) - displayWidth(b)
						})
					}
					least[i] = max(least[i], displayWidth(p))
				}
			}
		}
	}
	total := t.Indent - len(columnGap)
	for _, w := range widths {
		total += w + len(columnGap)
	}
	for ; width > 0 && total > width; total-- {
		widest := -1
		for i, w := range widths {
			if w > least[i] && (widest < 0 || w > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			return nil, false
		}
		widths[widest]--
	}
	return widths, true
}

func pad(s string, width int) string { return s + spaces(width-displayWidth(s)) }

func (s Stream) printRow(t Table, r Row, widths []int) {
	cells, height := make([][]string, len(r.Cells)), 0
	for i, cell := range r.Cells {
		cells[i] = wrap(cell, widths[i])
		height = max(height, len(cells[i]))
	}
	for y := range height {
		parts := make([]string, len(cells))
		for i, lines := range cells {
			if y < len(lines) {
				parts[i] = lines[y]
			}
			if slices.Contains(t.Right, t.Header[i]) {
				parts[i] = spaces(widths[i]-displayWidth(parts[i])) + parts[i]
			}
			parts[i] = pad(parts[i], widths[i])
		}
		s.println(r.Style, pad(r.Sign, t.Indent)+strings.Join(parts, columnGap))
		r.Sign = ""
	}
}

func (s Stream) printExpandedRow(t Table, r Row) {
	width := 0
	for _, h := range t.Header {
		width = max(width, displayWidth(h))
	}
	for i, cell := range r.Cells {
		s.Item(r.Style, pad(r.Sign, t.Indent)+pad(t.Header[i], width)+columnGap, cell)
		r.Sign = ""
	}
	s.println(Plain, "")
}

// Grid prints a table with a title and borders. The borders are omitted if the terminal is too narrow for them. If
// separateBy is the header of a column, a horizontal line is drawn wherever that column's value changes.
func (s Stream) Grid(title string, t Table, separateBy string) {
	g, style := table.NewWriter(), table.StyleDefault
	style.Format.Header, style.Title.Format = text.FormatDefault, text.FormatDefault
	g.SetStyle(style)
	g.SetTitle("%s", replaceControls(title))
	g.AppendHeader(gridRow(t.Header))
	key := slices.Index(t.Header, separateBy)
	for i, r := range t.Rows {
		if key >= 0 && i > 0 && t.Rows[i-1].Cells[key] != r.Cells[key] {
			g.AppendSeparator()
		}
		g.AppendRow(gridRow(r.Cells))
	}
	var columns []table.ColumnConfig
	for _, h := range t.Right {
		columns = append(columns, table.ColumnConfig{Name: h, Align: text.AlignRight, AlignHeader: text.AlignRight})
	}
	g.SetColumnConfigs(columns)
	if out := g.Render(); s.Width == 0 || text.LongestLineLen(out) <= s.Width {
		s.println(Plain, out)
		return
	}
	s.Item(Plain, "", title)
	s.Table(t)
}

func gridRow(cells []string) (row table.Row) {
	for _, c := range cells {
		row = append(row, replaceControls(c))
	}
	return row
}
