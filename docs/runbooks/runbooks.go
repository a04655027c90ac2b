// Package runbooks makes the runbooks part of the binary, so that they are at hand on a host without a network.
//
// Called by: the runbook command and the page.
//
// It must never ask a cluster.
package runbooks

import (
	"embed"
	"regexp"
	"strings"
)

//go:embed *.md
var files embed.FS

// Names lists the runbooks in alphabetical order.
func Names() []string {
	entries, _ := files.ReadDir(".") // the root of an embedded file system always exists
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		names = append(names, strings.TrimSuffix(e.Name(), ".md"))
	}
	return names
}

// Text returns a runbook as Markdown, and whether there is one of that name. Runbooks use headings, paragraphs, flat lists, fenced
// blocks, `code`, **bold** and links; a link to NAME.md leads to another runbook.
func Text(name string) (string, bool) {
	b, err := files.ReadFile(name + ".md")
	return string(b), err == nil
}

// Title is the heading of a runbook.
func Title(name string) string {
	text, _ := Text(name)
	first, _, _ := strings.Cut(text, "\n")
	return strings.TrimPrefix(first, "# ")
}

var link = regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`)

// Plain turns a runbook's Markdown into text for a terminal. It keeps the lines, which are written to fit 80 columns.
func Plain(text string) string {
	var b strings.Builder
	marks, code := strings.NewReplacer("**", "", "`", "'"), false
	for line := range strings.Lines(text) {
		switch {
		case strings.HasPrefix(line, "```"):
			code = !code
		case code:
			b.WriteString("    " + line)
		case strings.HasPrefix(line, "#"):
			heading, rule := strings.Trim(line, "# \n"), "="
			if strings.HasPrefix(line, "##") {
				rule = "-"
			}
			b.WriteString(heading + "\n" + strings.Repeat(rule, len(heading)) + "\n")
		default:
			b.WriteString(marks.Replace(link.ReplaceAllString(line, "'$1'")))
		}
	}
	return b.String()
}
