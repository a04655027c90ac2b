package ui

import (
	"fmt"
	"html"
	"html/template"
	"net/http"
	"regexp"
	"strings"
	"time"

	"matriarch/docs/runbooks"
	"matriarch/internal/view"
)

func formatTime(t time.Time) string { return view.Time(t, nil) }

// either returns a if first is true, and b otherwise.
func either[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// capitalize converts the first letter of an ASCII word to upper case.
func capitalize(word string) string {
	return strings.ToUpper(word[:min(1, len(word))]) + word[min(1, len(word)):]
}

var (
	markup   = regexp.MustCompile("`([^`]+)`" + `|\*\*(.+?)\*\*|\[([^]]+)\]\(([^)#]*)[^)]*\)`)
	listItem = regexp.MustCompile(`^([-*]|\d+\.) +(.*)`)
)

// renderInline converts one line of Markdown to escaped HTML, with code spans, bold text and links. Only links to
// runbooks become anchors; other links become plain text.
func renderInline(text string) template.HTML {
	return template.HTML(renderMarkup(html.EscapeString(text)))
}

func renderMarkup(escaped string) string {
	return markup.ReplaceAllStringFunc(escaped, func(found string) string {
		m := markup.FindStringSubmatch(found)
		name := strings.TrimSuffix(m[4], ".md")
		switch _, known := runbooks.Text(name); {
		case m[1] != "":
			return "<code>" + m[1] + "</code>"
		case m[2] != "":
			return "<strong>" + renderMarkup(m[2]) + "</strong>"
		case known:
			return `<a href="/ui/runbook/` + name + `">` + renderMarkup(m[3]) + "</a>"
		}
		return renderMarkup(m[3]) + either(m[4] == "", "", " ("+strings.Replace(m[4], "../", "docs/", 1)+")")
	})
}

// block is a Markdown block of a runbook, such as a paragraph, a list or a heading. Kind is the name of its HTML
// element, and Start is the first number of an ordered list.
type block struct {
	Kind, Start string
	Lines       []string
}

// parseBlocks splits a runbook's Markdown into headings, paragraphs, lists and code blocks. It skips the title in the
// first line.
func parseBlocks(text string) (out []block) {
	open := ""
	begin := func(kind, start string) {
		if open != kind {
			out, open = append(out, block{Kind: kind, Start: start}), kind
		}
	}
	add := func(line string) { out[len(out)-1].Lines = append(out[len(out)-1].Lines, line) }
	for _, raw := range strings.Split(text, "\n")[1:] {
		line := strings.TrimSpace(raw)
		switch m, fence := listItem.FindStringSubmatch(line), strings.HasPrefix(line, "```"); {
		case open == "pre" && !fence:
			add(raw)
		case open == "pre" || line == "":
			open = ""
		case fence:
			begin("pre", "")
		case line[0] == '#':
			begin(either(strings.HasPrefix(line, "###"), "h3", "h2"), "")
			add(strings.TrimLeft(line, "# "))
			open = ""
		case m != nil:
			begin(either(len(m[1]) == 1, "ul", "ol"), strings.TrimSuffix(m[1], "."))
			add(m[2])
		case open == "":
			begin("p", "")
			add(line)
		default:
			lines := out[len(out)-1].Lines
			lines[len(lines)-1] += " " + line
		}
	}
	return out
}

// serveRunbook serves one runbook, or the list of runbooks. Runbooks reveal nothing about this cluster, so they need no
// login unless the setting api.reads is "closed", which requires a login for every page.
func (s *Server) serveRunbook(w http.ResponseWriter, r *http.Request) {
	p, name := s.newPageData(r), r.PathValue("name")
	text, known := runbooks.Text(name)
	switch {
	case p.Who == nil && s.cfg.ReadsClosed:
		s.renderLoginForm(w, r, http.StatusForbidden, "")
	case known:
		s.render(w, p, http.StatusOK, "runbook", func(p *pageData) {
			p.Title, p.Body = runbooks.Title(name), parseBlocks(text)
		})
	case name == "":
		list := block{Kind: "ul"}
		for _, name := range runbooks.Names() {
			list.Lines = append(list.Lines, fmt.Sprintf("[%s](%s.md) `%s`", runbooks.Title(name), name, name))
		}
		p.Title, p.Body = "Runbooks", []block{list}
		s.render(w, p, http.StatusOK, "runbook")
	default:
		s.notFound(w, p)
	}
}
