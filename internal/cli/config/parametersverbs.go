package config

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func dryRunFlag() cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "validate on each server, and change nothing"}
}

func withoutFlag() cli.Flag {
	return &cli.BoolFlag{Name: "force", Usage: "go on without servers that cannot be asked"}
}

// parameterVerbs are those of config that are about PostgreSQL's parameters only.
func parameterVerbs(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		importVerb(f), tryVerb(f),
		{
			Name: "edit", Usage: "edit PostgreSQL's parameters in your editor",
			Description: "Opens what is set for the cluster, or for the servers named, in $VISUAL or $EDITOR. Every server validates it before anything changes.\nExample:\n   matriarch config edit --workers",
			Flags:       append(scopeFlags(), withoutFlag(), cmdutil.YesFlag()), Action: func(c *cli.Context) error { return configEdit(c, f) },
		},
		{
			Name: "apply", Usage: "take PostgreSQL's parameters from a file", ArgsUsage: "FILE",
			Description: "The file, - for standard input, has what 'config edit' shows. Parameters that it omits are unchanged, and null resets one. A list of lines replaces the current list; include the line default to keep the default rules.\nExample:\n   matriarch config apply parameters.yml --dry-run",
			Flags:       append(scopeFlags(), &cli.BoolFlag{Name: "replace", Usage: "remove the parameters that the file does not name"}, dryRunFlag(), withoutFlag(), cmdutil.YesFlag()), Action: func(c *cli.Context) error { return configApply(c, f) },
		},
		{
			Name: "history", Usage: "show who changed PostgreSQL's parameters, and when", Action: func(c *cli.Context) error { return configHistory(c.Context, f) },
			Flags:       []cli.Flag{cmdutil.GridFlag(revisionHeader)},
			Description: "The last 30 changes.\nExample:\n   matriarch config history",
		},
		{
			Name: "diff", Usage: "compare PostgreSQL's parameters with those of a former revision", ArgsUsage: "[REVISION] [REVISION]", Action: func(c *cli.Context) error { return configDiff(c, f) },
			Description: "Without a revision it shows the last change.\nExample:\n   matriarch config diff 12",
		},
		{
			Name: "rollback", Usage: "roll back to PostgreSQL's parameters of a former revision", ArgsUsage: "[REVISION]", Action: func(c *cli.Context) error { return configRollback(c, f) },
			Description: "Without a revision it takes the last change back, and once more the one before it. The old parameters become a new revision.\nExample:\n   matriarch config rollback 12",
			Flags:       []cli.Flag{dryRunFlag(), withoutFlag(), cmdutil.YesFlag()},
		},
	}
}

// setParameters is what config set does with -p and the lines of pg_hba.conf.
func setParameters(c *cli.Context, f *cmdutil.Factory) error {
	if c.NArg() > 0 {
		return cmdutil.Usagef("%q is a setting of the cluster, and -p one of PostgreSQL: change them one after the other", c.Args().First())
	}
	set, err := assignments(c)
	if err != nil {
		return err
	}
	add, drop := given(c, "add-hba"), given(c, "drop-hba")
	return onScope(c, f, func(cl cmdutil.Client, st view.Status, scope fsm.Scope) error {
		return changeParameters(c, f, cl, st, scope, how{merges: true, confirm: surely(f)}, func(old fsm.Parameters) (fsm.Parameters, error) {
			next := merged(old, set)
			for _, line := range add {
				if len(next.HBA) == 0 {
					next.HBA = []string{fsm.DefaultLine} // which stood there
				}
				if !slices.Contains(next.HBA, line) {
					next.HBA = append([]string{line}, next.HBA...) // the first line that fits counts
				}
			}
			for _, line := range drop {
				if !slices.Contains(next.HBA, line) {
					return next, fmt.Errorf("config set: no line %q is set: 'matriarch config show' lists them", line)
				}
				next.HBA = slices.DeleteFunc(next.HBA, func(l string) bool { return l == line })
			}
			if slices.Equal(next.HBA, []string{fsm.DefaultLine}) {
				next.HBA = nil
			}
			return next, nil
		})
	})
}

func surely(f *cmdutil.Factory) func(string) error {
	return func(question string) error { return f.Confirm("yes", question) }
}

func parameterFlag() cli.Flag {
	return &cli.GenericFlag{Name: "p", Usage: "PostgreSQL's `NAME=VALUE`, or NAME=null to remove it; repeatable", Value: &texts{}}
}

// assignments reads each -p; nil takes a parameter away.
func assignments(c *cli.Context) (map[string]*string, error) {
	set := map[string]*string{}
	for _, a := range given(c, "p") {
		name, value, ok := strings.Cut(a, "=")
		name = strings.ToLower(strings.TrimSpace(name))
		if !ok || name == "" {
			return nil, cmdutil.Usagef("-p %q: write NAME=VALUE, or NAME=null to remove it", a)
		}
		set[name] = nil
		if value = strings.TrimSpace(value); value != "null" {
			set[name] = &value
		}
	}
	return set, nil
}

// onScope is onCluster for what concerns the servers that the flags name.
func onScope(c *cli.Context, f *cmdutil.Factory, do func(cmdutil.Client, view.Status, fsm.Scope) error) error {
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	scope, err := scopeOf(c, f, st.State)
	if err != nil {
		return err
	}
	return do(cl, st, scope)
}

func merged(old fsm.Parameters, set map[string]*string) fsm.Parameters {
	next := fsm.Parameters{Values: maps.Clone(old.Values), HBA: slices.Clone(old.HBA), Ident: slices.Clone(old.Ident)}
	if next.Values == nil {
		next.Values = map[string]string{}
	}
	for name, v := range set {
		if v == nil {
			delete(next.Values, name)
		} else {
			next.Values[name] = *v
		}
	}
	return next
}

// document is how people write parameters.
type document struct {
	Parameters map[string]*string `yaml:"parameters"`
	HBA        []string           `yaml:"hba,omitempty"`
	Ident      []string           `yaml:"ident,omitempty"`
}

func readDocument(b []byte) (d document, err error) {
	dec := yaml.NewDecoder(bytes.NewReader(b))
	dec.KnownFields(true)
	if err := dec.Decode(&d); err != nil && !errors.Is(err, io.EOF) {
		return d, fmt.Errorf("read the parameters: %w", err)
	}
	if err := dec.Decode(&struct{}{}); !errors.Is(err, io.EOF) {
		return d, errors.New("read the parameters: there is more than one document")
	}
	for name, v := range d.Parameters {
		if low := strings.ToLower(name); low != name {
			delete(d.Parameters, name)
			d.Parameters[low] = v
		}
	}
	return d, nil
}

const documentHead = `# PostgreSQL's parameters for %s. An empty file changes nothing.
# Under parameters stand names and values as in postgresql.conf, under hba lines of pg_hba.conf for clients,
# where the line default stands for those that hold for more servers, or Matriarch's own, and under ident lines of pg_ident.conf.
`

func (d document) text(scope string) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, documentHead, scope)
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	_ = enc.Encode(d) // into memory, and of texts only
	return b.Bytes()
}

func documentOf(p fsm.Parameters) document {
	d := document{Parameters: map[string]*string{}, HBA: p.HBA, Ident: p.Ident}
	for name, v := range p.Values {
		d.Parameters[name] = &v
	}
	return d
}

func configEdit(c *cli.Context, f *cmdutil.Factory) error {
	return onScope(c, f, func(cl cmdutil.Client, st view.Status, scope fsm.Scope) error {
		old := documentOf(st.State.Cluster.Tuning.Scopes[scope]).text(st.State.ScopeName(scope))
		now, file, err := editor(c.Context, f, old)
		if err != nil {
			return err
		}
		d, err := readDocument(now)
		if err == nil && d.Parameters == nil && d.HBA == nil && d.Ident == nil {
			return errors.Join(os.Remove(file), f.Done("the file is empty: nothing was changed"))
		}
		if err == nil {
			err = changeParameters(c, f, cl, st, scope, how{confirm: surely(f)}, func(fsm.Parameters) (fsm.Parameters, error) { return replaced(d), nil })
		}
		if err != nil {
			return fmt.Errorf("%w; your text is in %s", err, file)
		}
		return os.Remove(file)
	})
}

func replaced(d document) fsm.Parameters {
	next := merged(fsm.Parameters{}, d.Parameters)
	next.HBA, next.Ident = d.HBA, d.Ident
	return next
}

// editor lets a person change a text. The file stays.
func editor(ctx context.Context, f *cmdutil.Factory, text []byte) (now []byte, file string, err error) {
	temp, err := os.CreateTemp("", "matriarch-parameters-*.yml")
	if err == nil {
		_, err = temp.Write(text)
		err = errors.Join(err, temp.Close())
	}
	if err != nil {
		return nil, "", fmt.Errorf("config edit: %w", err)
	}
	with := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", with+` "$1"`, "sh", temp.Name()) //nolint:gosec // the person's own editor
	cmd.Stdin, cmd.Stdout, cmd.Stderr = f.In, tty.Of(f.Out).Writer, tty.Of(f.Err).Writer
	if err := cmd.Run(); err != nil {
		if now, _ := os.ReadFile(temp.Name()); bytes.Equal(now, text) {
			_ = os.Remove(temp.Name())
		}
		return nil, temp.Name(), fmt.Errorf("config edit: %s: %w: set EDITOR to another", with, err)
	}
	now, err = os.ReadFile(temp.Name())
	return now, temp.Name(), err
}

func configApply(c *cli.Context, f *cmdutil.Factory) error {
	args := c.Args().Slice()
	var b []byte
	var err error
	if args[0] == "-" {
		b, err = io.ReadAll(f.In)
	} else {
		b, err = os.ReadFile(args[0])
	}
	if err != nil {
		return fmt.Errorf("config apply: %w", err)
	}
	d, err := readDocument(b)
	if err != nil {
		return err
	}
	if d.Parameters == nil && d.HBA == nil && d.Ident == nil {
		return fmt.Errorf("config apply: %s is empty: nothing was changed; 'parameters: {}' takes all away with --replace", args[0])
	}
	return onScope(c, f, func(cl cmdutil.Client, st view.Status, scope fsm.Scope) error {
		return changeParameters(c, f, cl, st, scope, how{merges: !c.Bool("replace"), confirm: surely(f)}, func(old fsm.Parameters) (fsm.Parameters, error) {
			if c.Bool("replace") {
				return replaced(d), nil
			}
			next := merged(old, d.Parameters)
			if d.HBA != nil {
				next.HBA = d.HBA
			}
			if d.Ident != nil {
				next.Ident = d.Ident
			}
			return next, nil
		})
	})
}

var revisionHeader = []string{"Revision", "Time", "By", "For", "Change"}

func configHistory(ctx context.Context, f *cmdutil.Factory) error {
	_, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	t := st.State.Cluster.Tuning
	return f.Print(t.Past, func(w io.Writer) {
		rows := [][]string{}
		for _, x := range slices.Backward(t.Past) {
			rows = append(rows, []string{strconv.FormatUint(x.Revision, 10), render.Time(x.At), x.By, st.State.ScopeName(x.Scope), strings.Join(differences(t, x.Revision-1, x.Revision), "\n")})
		}
		render.Grid(w, "", revisionHeader, rows, -1, "Revision")
	})
}

// differences lists what two revisions do not have in common, a line each.
func differences(t fsm.Tuning, from, to uint64) (out []string) {
	a, _ := t.At(from)
	b, _ := t.At(to)
	for _, scope := range slices.Sorted(maps.Keys(b)) {
		was, is := a[scope], b[scope]
		names := maps.Clone(was.Values)
		if names == nil {
			names = map[string]string{}
		}
		maps.Copy(names, is.Values)
		for _, name := range slices.Sorted(maps.Keys(names)) {
			if a, b := shown(was, name), shown(is, name); a != b {
				out = append(out, fmt.Sprintf("%s: %s -> %s", name, clipped(a), clipped(b)))
			}
		}
		out = append(out, hbaDifferences(was.HBA, is.HBA)...)
		out = append(out, lineDifferences("pg_ident.conf", was.Ident, is.Ident)...)
	}
	return out
}

func configDiff(c *cli.Context, f *cmdutil.Factory) error {
	_, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	t := st.State.Cluster.Tuning
	from, err := revision(c, f, t, 0, 1)
	if err != nil {
		return err
	}
	to, err := revision(c, f, t, 1, 0)
	if err != nil {
		return err
	}
	diff := differences(t, from, to)
	return f.Print(diff, func(w io.Writer) {
		fmt.Fprintf(w, "revision %d -> %d\n", from, to)
		for _, l := range diff {
			fmt.Fprintln(w, "  "+l)
		}
	})
}

func configRollback(c *cli.Context, f *cmdutil.Factory) error {
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	t := st.State.Cluster.Tuning
	to, err := revision(c, f, t, 0, t.Revision-t.Before())
	if err != nil {
		return err
	}
	then, _ := t.At(to)
	maps.DeleteFunc(then, func(scope fsm.Scope, p fsm.Parameters) bool { return p.Equal(t.Scopes[scope]) || !p.Until.IsZero() }) // a trial that has ended does not begin again
	if len(then) == 0 {
		return f.Done("nothing to change: revision %d has what is set now", to)
	}
	if err := confirmRestoredAccess(c, f, st.State, then); err != nil {
		return err
	}
	for _, scope := range slices.Sorted(maps.Keys(then)) {
		if err := changeParameters(c, f, cl, st, scope, how{undoes: to + 1}, func(fsm.Parameters) (fsm.Parameters, error) { return then[scope], nil }); err != nil {
			return err
		}
		if st, err = cl.Cluster(c.Context); err != nil {
			return err
		}
	}
	return nil
}

// confirmRestoredAccess shows the access rules and the admin-only parameters that a rollback to scopes brings back, and
// asks for confirmation. The history may contain values that an attacker has planted and an operator has removed.
func confirmRestoredAccess(c *cli.Context, f *cmdutil.Factory, s *fsm.State, scopes map[fsm.Scope]fsm.Parameters) error {
	var restored strings.Builder
	for _, scope := range slices.Sorted(maps.Keys(scopes)) {
		current := render.ListParameters(s, scope, s.Cluster.Tuning.Scopes[scope])
		restored.WriteString(render.FormatItemsNotIn("", render.ListParameters(s, scope, scopes[scope]), current))
	}
	if restored.Len() == 0 {
		return nil
	}
	fmt.Fprintf(f.Err, "The rollback restores items that can grant access or run code:%s\n", &restored)
	if c.Bool("dry-run") {
		return nil
	}
	return f.Confirm("yes", "Stop here if you do not recognize one of them.")
}
