package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"
	"golang.org/x/term"

	"matriarch/internal/tty"
)

// ofHost are the verbs that are about the host that they run on, whatever cluster a person has in mind.
var ofHost = []string{"bootstrap", "join", "run", "stop", "sentinel", "recover", "uninstall", "leave", "doctor", "demo"}

func checkGlobal(c *cli.Context) error {
	if verb := c.Args().First(); c.IsSet("context") && slices.Contains(ofHost, verb) {
		return usagef(c, "%s is about the host that it runs on, not about a context", verb)
	}
	if o := c.String("output"); !slices.Contains([]string{"table", "json", "yaml"}, o) {
		return usagef(c, "output %q must be table, json or yaml", o)
	}
	if when := c.String("color"); !slices.Contains([]string{"auto", "always", "never"}, when) {
		return usagef(c, "color %q must be auto, always or never", when)
	}
	return nil
}

// output is emit for a human part that knows where to write.
func output(c *cli.Context, v any, human func()) error {
	return emit(c, v, func(io.Writer) { human() })
}

// emit prints a result in the form that --output asks for. v has the JSON keys; human writes the table.
func emit(c *cli.Context, v any, human func(w io.Writer)) error {
	w := c.App.Writer
	switch c.String("output") {
	case "json":
		enc := json.NewEncoder(w)
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(v)
	case "yaml":
		return writeYAML(w, v)
	}
	b := bufio.NewWriter(stdout(c).Writer)
	s := stdout(c).To(b)
	s.Columns = columns(c)
	human(s)
	return b.Flush()
}

// writeYAML goes through JSON, so that both have the same keys: JSON is YAML, only its style changes.
func writeYAML(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(b, &doc); err != nil {
		return err
	}
	plain(&doc)
	enc := yaml.NewEncoder(w)
	enc.SetIndent(2)
	if err := enc.Encode(&doc); err != nil {
		return err
	}
	return enc.Close()
}

// oldBooleans stay quoted: readers of YAML 1.1, such as Ansible, take them for true and false.
var oldBooleans = []string{"yes", "no", "on", "off", "y", "n"}

func plain(n *yaml.Node) {
	if !slices.Contains(oldBooleans, strings.ToLower(n.Value)) {
		n.Style = 0
	}
	for _, c := range n.Content {
		plain(c)
	}
}

// grid prints a table, with borders where they fit. Columns named in right are aligned right. --columns applies if the table has all that it names.
func grid(w io.Writer, title string, header []string, rows [][]string, separateBy int, right ...string) {
	s, all := tty.Of(w), gridColumns(header, right...)
	shown := all.Pick(s.Columns, 0)
	if len(shown) < len(s.Columns) {
		shown = all
	}
	t := shown.Table(rows...)
	if separateBy >= 0 {
		separateBy = slices.Index(t.Header, header[separateBy])
	}
	s.Grid(title, t, separateBy)
}

func gridColumns(header []string, right ...string) (all tty.Columns[[]string]) {
	for i, h := range header {
		all = append(all, tty.Column[[]string]{Header: h, Right: slices.Contains(right, h), Cell: func(row []string) string { return row[i] }})
	}
	return all
}

// gridFlag is --columns for a table that grid prints.
func gridFlag(header []string) cli.Flag { return columnsFlag(gridColumns(header).Names()) }

// stdout is standard output with its width, and with colour as --color says.
func stdout(c *cli.Context) tty.Stream { return tty.Of(c.App.Writer).Colored(c.String("color")) }

// columnsFlag lets the user choose among the columns named.
func columnsFlag(names []string) *cli.StringFlag {
	return &cli.StringFlag{
		Name: "columns", Usage: "show this comma-separated `LIST` of columns, whatever the width: " + strings.Join(names, ", "),
		Action: func(c *cli.Context, _ string) error {
			for _, name := range columns(c) {
				if !slices.Contains(names, name) {
					return usagef(c, "unknown column %q (there are %s)", name, strings.Join(names, ", "))
				}
			}
			return nil
		},
	}
}

func columns(c *cli.Context) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(c.String("columns")), ",", " "))
}

// The library has one printer of help for the whole process.
func init() {
	cli.HelpPrinter = func(w io.Writer, template string, data any) {
		var b strings.Builder
		cli.HelpPrinterCustom(&b, template, data, nil)
		tty.Of(w).Help(strings.ReplaceAll(b.String(), " (default: false)", ""))
	}
}

// pairs prints "key: value" lines with the values in one column; empty values are left out.
func pairs(w io.Writer, kv ...string) {
	width := 0
	for i := 0; i < len(kv); i += 2 {
		if kv[i+1] != "" {
			width = max(width, len(kv[i]))
		}
	}
	for i := 0; i < len(kv); i += 2 {
		tty.Of(w).Item(tty.Plain, fmt.Sprintf("%-*s  ", width+1, kv[i]+":"), kv[i+1])
	}
}

// confirm has the operator type word on a terminal. Elsewhere nobody can, and --yes is asked for.
func (p *program) confirm(c *cli.Context, word, question string) error {
	if c.Bool("yes") {
		return nil
	}
	if f, ok := p.in.(*os.File); ok && !term.IsTerminal(int(f.Fd())) {
		return fmt.Errorf("%s: not confirmed: give --yes when there is no terminal to ask", c.Command.Name)
	}
	if p.context != "" {
		question = "Context " + p.context + ": " + question
	}
	tty.Of(p.err).Linef("%s", question)
	fmt.Fprintf(p.err, "Type %q to go on: ", word)
	line, err := bufio.NewReader(p.in).ReadString('\n')
	if err != nil && err != io.EOF {
		return fmt.Errorf("%s: read the confirmation: %w", c.Command.Name, err)
	}
	if strings.TrimSpace(line) != word {
		return fmt.Errorf("%s: not confirmed, nothing was changed", c.Command.Name)
	}
	return nil
}

// operator names who asks, for the history.
func operator() string {
	name := "an unknown user"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, err := os.Hostname()
	if err != nil {
		return name
	}
	return name + "@" + host
}
