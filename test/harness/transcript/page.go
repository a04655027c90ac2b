package transcript

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

func isRecording() bool { return os.Getenv("MATRIARCH_WRITE_DOC") != "" }

// Page is a page of the guide. Each of its commands runs once. The methods that take a part of a command select the
// first command that contains this part, with its prompt, and that has not run yet.
type Page struct {
	hosts      *Hosts
	path       string
	commands   []*command
	comparison comparison
}

// Open reads a page of docs/guide. The current test fails if it ends before all commands of the page have run.
func (h *Hosts) Open(name string) *Page {
	t := h.t()
	p := &Page{hosts: h, path: filepath.Join(cluster.SourceDir(t), "docs", "guide", name)}
	p.commands = p.read().commands
	p.comparison.version = cluster.Version(t)
	require.NotEmpty(t, p.commands, "%s has no transcript", name)
	t.Cleanup(func() {
		for _, c := range p.commands {
			if !c.hasRun && !t.Failed() && !t.Skipped() {
				t.Errorf("%s: the test did not run %q", name, c)
			}
		}
	})
	return p
}

func (p *Page) read() document {
	text, err := os.ReadFile(p.path)
	require.NoError(p.hosts.t(), err)
	return parseDocument(string(text))
}

// Optional declares that the page's lines that match a regular expression need not appear in the output. It is for
// progress that only a slow machine shows, and for what depends on the version of PostgreSQL or Citus.
func (p *Page) Optional(pattern string) {
	p.comparison.optional = append(p.comparison.optional, regexp.MustCompile(pattern))
}

// Fill replaces the matches of a regular expression in the commands that have not run yet. It is for an argument that
// differs between runs, such as a time. A recording writes the value into the page.
func (p *Page) Fill(pattern, value string) {
	for _, c := range p.commands {
		if !c.hasRun {
			c.text = regexp.MustCompile(pattern).ReplaceAllLiteralString(c.text, value)
		}
	}
}

// Run runs one command, which must succeed, and returns its output.
func (p *Page) Run(part string) string {
	p.hosts.t().Helper()
	return p.run(p.find(part))
}

// Refuse runs one command, which must fail, and returns its output.
func (p *Page) Refuse(part string) string {
	p.hosts.t().Helper()
	c := p.find(part)
	output, err := p.hosts.run(c.host, c.text, nil)
	require.ErrorAs(p.hosts.t(), err, new(*exec.ExitError), "%s must fail:\n%s", c, output)
	p.finish(c, output)
	return output
}

// Await repeats one command, which must change nothing, until its output matches a regular expression. Unless it
// records, it also waits until the output agrees with the page. It ignores the exit code, and returns the last output.
func (p *Page) Await(part, pattern string) string {
	p.hosts.t().Helper()
	c := p.find(part)
	var output string
	p.hosts.clusters[0].Eventually(c.String(), func() error {
		output, _ = p.hosts.run(c.host, c.text, nil)
		if !regexp.MustCompile(pattern).MatchString(output) {
			return fmt.Errorf("the output does not match %q:\n%s", pattern, output)
		}
		if isRecording() {
			return nil
		}
		return p.comparison.check(c.output, output)
	})
	p.finish(c, output)
	return output
}

// Interrupt runs one command until its output matches a regular expression, and then types Ctrl-C.
func (p *Page) Interrupt(part, pattern string) {
	p.hosts.t().Helper()
	c := p.find(part)
	output, _ := p.hosts.run(c.host, c.text, regexp.MustCompile(pattern)) // The signal may end the shell.
	require.Regexp(p.hosts.t(), pattern, output, c.String())
	p.finish(c, output)
}

// RunBefore runs the remaining commands that precede a command.
func (p *Page) RunBefore(part string) {
	p.hosts.t().Helper()
	p.runAll(p.commands[:slices.Index(p.commands, p.find(part))])
}

// RunSection runs the remaining commands between a heading and the next heading of any level.
func (p *Page) RunSection(heading string) {
	p.hosts.t().Helper()
	section := slices.DeleteFunc(slices.Clone(p.commands), func(c *command) bool { return c.heading != heading })
	require.NotEmpty(p.hosts.t(), section, "%s has no command under the heading %q", p.path, heading)
	p.runAll(section)
}

// RunRest runs the remaining commands.
func (p *Page) RunRest() {
	p.hosts.t().Helper()
	p.runAll(p.commands)
}

func (p *Page) find(part string) *command {
	p.hosts.t().Helper()
	i := slices.IndexFunc(p.commands, func(c *command) bool { return !c.hasRun && strings.Contains(c.String(), part) })
	require.NotEqual(p.hosts.t(), -1, i, "%s has no further command with %q", p.path, part)
	return p.commands[i]
}

func (p *Page) runAll(commands []*command) {
	p.hosts.t().Helper()
	for _, c := range commands {
		if !c.hasRun {
			p.run(c)
		}
	}
}

func (p *Page) run(c *command) string {
	p.hosts.t().Helper()
	output, err := p.hosts.run(c.host, c.text, nil)
	require.NoError(p.hosts.t(), err, "%s\n%s", c, output)
	p.finish(c, output)
	return output
}

// finish compares a command's output with the page, or records it.
func (p *Page) finish(c *command, output string) {
	t := p.hosts.t()
	t.Helper()
	c.hasRun = true
	if !isRecording() {
		if err := p.comparison.check(c.output, output); err != nil {
			t.Errorf("%s: %s: %v\nHINT: `make transcripts` records the pages again", filepath.Base(p.path), c, err)
		}
		return
	}
	d := p.read() // The page's prose may have been edited since the test began.
	require.Len(t, d.commands, len(p.commands), "the commands of %s have changed", p.path)
	recorded := d.commands[slices.Index(p.commands, c)]
	recorded.text, recorded.output = c.text, output
	require.NoError(t, os.WriteFile(p.path, []byte(d.format()), 0o644))
}
