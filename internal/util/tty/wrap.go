package tty

import (
	"regexp"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"
)

func displayWidth(s string) int { return text.StringWidthWithoutEscSequences(s) }

func spaces(n int) string { return strings.Repeat(" ", max(n, 0)) }

// replaceControls replaces control characters other than newline with spaces. Any PostgreSQL client can put text into
// logs and object names, and that text must not control the operator's terminal.
func replaceControls(s string) string {
	return strings.Map(func(r rune) rune {
		if r != '\n' && isControl(r) {
			return ' '
		}
		return r
	}, s)
}

var (
	wordPattern = regexp.MustCompile(` *\S+`)
	// phrasePattern matches text that should stay on one line: a word, a command, a time, or a number with its unit.
	phrasePattern = regexp.MustCompile(` *(?:\(?'[^' ][^']*'\S*|matriarch(?: +[\w=.-]+)+\S*|` +
		`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d \S+|\(?[\d.]+ (?:ms|s|min|h|[kMGT]?B)\b\S*|\S+)`)
)

// wrap breaks text into lines of at most width columns, or only at newlines if width is 0. A longer word stays whole,
// so that a path can be copied.
func wrap(s string, width int) (lines []string) {
	for paragraph := range strings.SplitSeq(replaceControls(s), "\n") {
		if width <= 0 || displayWidth(paragraph) <= width {
			lines = append(lines, paragraph)
			continue
		}
		line := ""
		for _, p := range phrasePattern.FindAllString(paragraph, -1) {
			parts := []string{p}
			if displayWidth(strings.TrimSpace(p)) > width {
				parts = wordPattern.FindAllString(p, -1)
			}
			for _, part := range parts {
				if line != "" && displayWidth(line+part) > width {
					lines = append(lines, line)
					line = ""
					part = strings.TrimLeft(part, " ")
				}
				line += part
			}
		}
		lines = append(lines, line)
	}
	return lines
}

// helpEntryPattern matches the first column of a help line with two columns, such as a flag and its meaning.
var helpEntryPattern = regexp.MustCompile(`^ +\S.*?  +`)

// Help prints a command's help text, wrapped to the terminal's width. The descriptions of flags stay in their column. A
// wrapped example command gets backslashes, so that it can still be pasted into a shell.
func (s Stream) Help(help string) {
	lines := strings.Split(strings.TrimSuffix(help, "\n"), "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		body := strings.TrimLeft(line, " ")
		indent, label := spaces(len(line)-len(body)), helpEntryPattern.FindString(line)
		switch {
		case s.Width == 0 || displayWidth(line) <= s.Width:
			s.println(Plain, line)
		case strings.HasPrefix(body, "Example: ") || len(indent) > 3 && strings.HasPrefix(body, "matriarch "):
			s.println(Plain, indent+strings.Join(wrap(body, s.Width-len(indent)-4), " \\\n  "+indent))
		case len(label) > s.Width/2:
			s.Linef("%s\n%s    %s", strings.TrimRight(label, " "), indent, line[len(label):])
		case label != "":
			s.Item(Plain, label, line[len(label):])
		default:
			for ; i+1 < len(lines) && continuesSentence(lines[i], lines[i+1], indent); i++ {
				body += " " + strings.TrimSpace(lines[i+1])
			}
			s.Item(Plain, indent, body)
		}
	}
}

// continuesSentence reports whether, in a help text, the line next continues the sentence in the preceding line, so
// that the two lines can be joined before they are wrapped.
func continuesSentence(line, next, indent string) bool {
	rest, ok := strings.CutPrefix(next, indent)
	return ok && rest != "" && rest[0] != ' ' && !strings.HasSuffix(line, ".") &&
		!strings.HasPrefix(rest, "Example") && !helpEntryPattern.MatchString(next)
}
