package cmdutil

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// IsTable reports whether results are printed as text, and not as JSON or YAML.
func (f *Factory) IsTable() bool { return f.format == "table" }

// Stdout returns standard output with the terminal's width, and with colour as --color says.
func (f *Factory) Stdout() tty.Stream { return tty.Of(f.Out).Colored(f.Color) }

// Print writes a command's result in the format that --output selects. The function table writes it as text.
func (f *Factory) Print(result any, table func(w tty.Stream)) error {
	switch f.format {
	case "json":
		enc := json.NewEncoder(f.Out)
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(result)
	case "yaml":
		return writeYAML(f.Out, result)
	}
	out := f.Stdout()
	out.Columns = f.Columns
	buffer := bufio.NewWriter(out.Writer)
	table(out.WithWriter(buffer))
	return buffer.Flush()
}

// PrintGrid is Print for a result whose text is a table that render.Grid prints.
func (f *Factory) PrintGrid(result any, header []string, rows [][]string, right ...string) error {
	return f.Print(result, func(w tty.Stream) { render.Grid(w, header, rows, right...) })
}

// Done prints a sentence as the command's result.
func (f *Factory) Done(format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	return f.Print(map[string]string{"done": text}, func(w tty.Stream) { w.Linef("%s", text) })
}

// Note writes each note that is not empty to standard error.
func (f *Factory) Note(notes ...string) {
	for _, note := range notes {
		if note != "" {
			fmt.Fprintln(f.Err, "note:", note)
		}
	}
}

// Warn writes each warning beside a command's text output, or to standard error if the output is JSON or YAML.
func (f *Factory) Warn(warnings ...string) {
	w := f.Out
	if !f.IsTable() {
		w = f.Err
	}
	for _, warning := range warnings {
		fmt.Fprintln(w, "warning:", warning)
	}
}

// writeYAML converts v to JSON first, so that both formats have the same keys.
func writeYAML(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(b, &doc); err != nil {
		return err
	}
	clearStyle(&doc)
	enc := yaml.NewEncoder(w)
	enc.SetIndent(2)
	if err := enc.Encode(&doc); err != nil {
		return err
	}
	return enc.Close()
}

// yaml11Booleans stay quoted, because readers of YAML 1.1, such as Ansible, take them for true and false.
var yaml11Booleans = []string{"yes", "no", "on", "off", "y", "n"}

// clearStyle removes JSON's braces and quotes from a YAML document.
func clearStyle(n *yaml.Node) {
	if !slices.Contains(yaml11Booleans, strings.ToLower(n.Value)) {
		n.Style = 0
	}
	for _, child := range n.Content {
		clearStyle(child)
	}
}

// WarnOfUnloggedTables names the unlogged tables that a group is about to lose. The warning is not part of a question,
// so that it also appears with --yes and --dry-run.
func (f *Factory) WarnOfUnloggedTables(ctx context.Context, st view.Status, id fsm.GroupID) {
	if warning := f.Ops.UnloggedWarning(ctx, st, id); warning != "" {
		f.Ops.Notify("Warning: " + warning)
	}
}

// PrintRestart prints the result of a standby's restart.
func (f *Factory) PrintRestart(res ops.StandbyRestart) {
	if n := res.Node; res.HeldBack == "" {
		_ = f.Done("restarted %s, a standby of group %d, in %d ms", n.Name, n.Group, res.Took.Milliseconds())
	} else {
		_ = f.Done("%s keeps its higher limits, as %s; once it has caught up, run 'matriarch restart --all --pending'",
			n.Name, res.HeldBack)
	}
}
