// Package runbooks embeds the runbooks in the executable, so that they are available on a host without network access.
// The runbook command and the web page display them. The package must never contact a cluster.
package runbooks

import (
	"embed"
	"regexp"
	"strings"
)

//go:embed *.md
var files embed.FS

// Names returns the names of all runbooks in alphabetical order. A runbook's name is its file name without ".md".
func Names() []string {
	entries, _ := files.ReadDir(".") // the root of an embedded file system always exists
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		names = append(names, strings.TrimSuffix(e.Name(), ".md"))
	}
	return names
}

// Text returns the Markdown source of the named runbook, and reports whether the runbook exists. Runbooks use only
// headings, paragraphs, flat lists, code blocks, `code`, **bold** and links. A link to NAME.md refers to another
// runbook.
func Text(name string) (string, bool) {
	b, err := files.ReadFile(name + ".md")
	return string(b), err == nil
}

// Title returns the first heading of the named runbook, or "" if the runbook does not exist.
func Title(name string) string {
	text, _ := Text(name)
	first, _, _ := strings.Cut(text, "\n")
	return strings.TrimPrefix(first, "# ")
}

var link = regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`)

// PlainText converts a runbook's Markdown to text for a terminal. It does not wrap lines, because runbooks are written
// to fit 80 columns.
func PlainText(text string) string {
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
