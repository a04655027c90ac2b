package ui

import (
	"fmt"
	"html/template"
	"net/http"
	"strings"

	"github.com/yuin/goldmark/v2/ast"
	"github.com/yuin/goldmark/v2/parser"
	"github.com/yuin/goldmark/v2/renderer/html"
	"github.com/yuin/goldmark/v2/text"

	"matriarch/docs/runbooks"
)

// renderMarkdown converts Markdown to HTML, in which a link to NAME.md leads to that runbook. The library omits raw
// HTML.
func renderMarkdown(markdown string) (template.HTML, error) {
	source := []byte(markdown)
	document := parser.New().Parse(source)
	err := ast.Walk(document, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		if link, isLink := n.(*ast.Link); isLink && entering {
			name := strings.TrimSuffix(link.Destination.Value(source), ".md")
			link.Destination = text.NewSingleLineValue("/ui/runbook/"+name, text.IdentityDecoder)
		}
		return ast.WalkContinue, nil
	})
	if err != nil {
		return "", err
	}
	var out strings.Builder
	err = html.New().Render(&out, source, document)
	return template.HTML(out.String()), err
}

// serveRunbook serves one runbook, or the list of runbooks. Runbooks reveal nothing about this cluster, so they need no
// login unless the setting api.reads is "closed", which requires a login for every page.
func (s *Server) serveRunbook(w http.ResponseWriter, r *http.Request) {
	p, name := s.newPageData(r), r.PathValue("name")
	markdown, known := runbooks.Text(name)
	switch {
	case p.Who == nil && s.cfg.ReadsClosed:
		s.renderLoginForm(w, r, http.StatusForbidden, "")
	case known:
		_, afterTitle, _ := strings.Cut(markdown, "\n")
		p.Title, p.Body = runbooks.Title(name), afterTitle
		s.render(w, p, http.StatusOK, "runbook")
	case name == "":
		var list strings.Builder
		for _, name := range runbooks.Names() {
			fmt.Fprintf(&list, "* [%s](%s.md) `%s`\n", runbooks.Title(name), name, name)
		}
		p.Title, p.Body = "Runbooks", list.String()
		s.render(w, p, http.StatusOK, "runbook")
	default:
		s.notFound(w, p)
	}
}
