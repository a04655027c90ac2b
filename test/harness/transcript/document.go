package transcript

import (
	"regexp"
	"strings"
)

// document is a page of the guide, split at its commands.
type document struct {
	commands []*command
	tail     string // the text after the last command's output
}

// command is one command of a transcript.
type command struct {
	before  string // the text between the previous command's output and the prompt
	heading string // the last heading before the command
	indent  string // the indentation of the code block
	host    string
	text    string
	output  string
	hasRun  bool
}

var promptPattern = regexp.MustCompile(`^([a-z][\w-]*)\$ +(.*)\n`)

func parseDocument(text string) document {
	var d document
	var heading, fence, indent string // The fence is the first line of the current code block.
	var current *command
	for line := range strings.Lines(text) {
		trimmed := strings.TrimSpace(line)
		content := strings.TrimPrefix(line, indent)
		prompt := promptPattern.FindStringSubmatch(content)
		switch {
		case strings.HasPrefix(trimmed, "```") && fence == "":
			fence = trimmed
			indent, _, _ = strings.Cut(line, "`")
		case strings.HasPrefix(trimmed, "```"):
			fence = ""
			current = nil
		case fence == "" && strings.HasPrefix(line, "#"):
			heading = strings.TrimLeft(trimmed, "# ")
		case fence == "```console" && prompt != nil:
			current = &command{before: d.tail, heading: heading, indent: indent, host: prompt[1], text: prompt[2]}
			d.commands = append(d.commands, current)
			d.tail = ""
			continue
		case current != nil && strings.HasSuffix(current.text, `\`):
			current.text += "\n" + strings.TrimSuffix(content, "\n")
			continue
		case current != nil:
			current.output += content
			continue
		}
		d.tail += line
	}
	return d
}

func (d document) format() string {
	var out strings.Builder
	for _, c := range d.commands {
		out.WriteString(c.before)
		for line := range strings.Lines(c.String() + "\n" + c.output) {
			if line != "\n" {
				out.WriteString(c.indent)
			}
			out.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		}
	}
	return out.String() + d.tail
}

// String returns the command with its prompt.
func (c *command) String() string { return c.host + "$ " + c.text }
