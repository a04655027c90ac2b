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
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// IsTable reports whether --output selects human-readable text ("table"), and not JSON or YAML.
func (f *Factory) IsTable() bool { return f.format == "table" }

// Stdout returns standard output as a stream that knows the terminal's width and obeys --color.
func (f *Factory) Stdout() tty.Stream { return tty.Of(f.Out).Colored(f.Color) }

// Print writes a command's result in the format that --output selects. It encodes result for JSON and YAML, and calls
// renderText for the text format.
func (f *Factory) Print(result any, renderText func(w tty.Stream)) error {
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
	renderText(out.WithWriter(buffer))
	return buffer.Flush()
}

// PrintGrid writes a command's result in the format that --output selects. It encodes result for JSON and YAML, and
// prints header and rows as a table for the text format. The columns named in rightAligned are aligned right.
func (f *Factory) PrintGrid(result any, header []string, rows [][]string, rightAligned ...string) error {
	return f.Print(result, func(w tty.Stream) { render.Grid(w, header, rows, rightAligned...) })
}

// Done prints a formatted sentence as the command's result. In JSON and YAML, the sentence is the value of the key
// "done".
func (f *Factory) Done(format string, args ...any) error {
	text := message.Format(format, args...)
	return f.Print(map[string]string{"done": text.Line}, func(w tty.Stream) { w.Linef("%s", text.Lines()) })
}

// Note writes each note that is not empty to standard error.
func (f *Factory) Note(notes ...string) {
	for _, note := range notes {
		if note != "" {
			fmt.Fprintln(f.Err, "note:", note)
		}
	}
}

// Warn writes each warning to standard output. If the output format is JSON or YAML, it writes to standard error
// instead.
func (f *Factory) Warn(warnings ...string) {
	w := f.Out
	if !f.IsTable() {
		w = f.Err
	}
	for _, warning := range warnings {
		fmt.Fprintln(w, "warning:", warning)
	}
}

// writeYAML writes v as YAML. It converts v to JSON first, so that both formats have the same keys.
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

// yaml11Booleans lists the strings that must stay quoted in YAML output, because YAML 1.1 parsers, such as Ansible's,
// read them as booleans.
var yaml11Booleans = []string{"yes", "no", "on", "off", "y", "n"}

// clearStyle switches a YAML document that was parsed from JSON to block style, without braces and unneeded quotes.
func clearStyle(n *yaml.Node) {
	if !slices.Contains(yaml11Booleans, strings.ToLower(n.Value)) {
		n.Style = 0
	}
	for _, child := range n.Content {
		clearStyle(child)
	}
}

// WarnOfUnloggedTables prints the names of a group's unlogged tables, which a change of primary or a restore empties.
// The warning is separate from the confirmation prompt, so that it also appears with --yes and --dry-run.
func (f *Factory) WarnOfUnloggedTables(ctx context.Context, st view.Status, id fsm.GroupID) {
	if warning := f.Ops.UnloggedWarning(ctx, st, id); warning != "" {
		f.Ops.Notify("Warning: " + warning)
	}
}

// WarnOfSlotLoss prints the names of the logical slots that an operation loses, also with --yes and --dry-run.
func (f *Factory) WarnOfSlotLoss(s *fsm.State, id fsm.GroupID, names []string) {
	for _, warning := range view.DescribeSlotLoss(s.Label(id), names) {
		f.Ops.Notify("Warning: " + warning)
	}
}

// PrintRestart prints the result of a standby's restart.
func (f *Factory) PrintRestart(res ops.StandbyRestart) {
	if n := res.Node; res.HeldBack == "" {
		_ = f.Done("restarted standby %s in %d ms", n.Name, res.Duration.Milliseconds())
	} else {
		_ = f.Done("standby %s still runs with the former, higher limits (such as max_connections): %s;"+
			"\nHINT: once it has caught up, run 'matriarch restart --all --pending'", n.Name, res.HeldBack)
	}
}

// JoinFlags names the flags that the operator must add to a printed join command.
func JoinFlags(hasGroups bool) string {
	if hasGroups {
		return "--name and --group"
	}
	return "--name"
}
