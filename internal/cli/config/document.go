package config

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config/yamlfile"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// parameterDocument is the YAML file of PostgreSQL parameters that "config edit" and "config apply" read.
type parameterDocument struct {
	Parameters map[string]*string `keys:"lower" yaml:"parameters"`
	HBA        []string           `yaml:"hba,omitempty"`
	Ident      []string           `yaml:"ident,omitempty"`
}

func (d parameterDocument) isEmpty() bool {
	return d.Parameters == nil && d.HBA == nil && d.Ident == nil
}

func (d parameterDocument) patch(replace bool) ops.ParameterPatch {
	return ops.ParameterPatch{Values: d.Parameters, HBA: d.HBA, Ident: d.Ident, Replace: replace}
}

func readDocument(file string, text []byte) (d parameterDocument, err error) {
	_, err = yamlfile.Decode(file, text, &d)
	return d, errlist.Join(err)
}

const documentHead = `# PostgreSQL parameters for %s. An empty file changes nothing.
# parameters: names and values, as in postgresql.conf.
# hba: lines of pg_hba.conf for clients. The line "default" includes the rules of the next wider scope,
#      or Matriarch's default rules.
# ident: lines of pg_ident.conf.
`

// formatDocument returns the text that config edit opens.
func formatDocument(scope string, p fsm.Parameters) []byte {
	d := parameterDocument{Parameters: map[string]*string{}, HBA: p.HBA, Ident: p.Ident}
	for name, v := range p.Values {
		d.Parameters[name] = &v
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, documentHead, scope)
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	_ = enc.Encode(d) // Encoding strings into memory cannot fail.
	return b.Bytes()
}

func editParameters(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	scope, err := parseScope(c, st.State)
	if err != nil {
		return err
	}
	text := formatDocument(wording.ScopeName(st.State, scope), st.State.Cluster.Parameters.Scopes[scope])
	text, file, err := runEditor(c.Context, f, text)
	if err != nil {
		return err
	}
	d, err := readDocument(file, text)
	if err == nil && d.isEmpty() {
		err = f.Done("the file is empty: nothing was changed")
	} else if err == nil {
		err = f.Ops.ChangeParameters(c.Context, st, scope, d.patch(true), readParameterOptions(c, f))
	}
	if err != nil {
		return fmt.Errorf("%w; your edits are saved in %s", err, file)
	}
	if f.DryRun && !d.isEmpty() {
		f.Note("your edits are saved in " + file + ": apply them with 'matriarch config apply --replace FILE', " +
			"for the same servers")
		return nil
	}
	return os.Remove(file)
}

// runEditor writes text to a temporary file, and opens the file in the operator's editor. It returns the edited text
// and the file's path. The caller removes the file.
func runEditor(ctx context.Context, f *cmdutil.Factory, text []byte) (edited []byte, file string, err error) {
	temp, err := os.CreateTemp("", "matriarch-parameters-*.yml")
	if err == nil {
		_, err = temp.Write(text)
		err = errors.Join(err, temp.Close())
	}
	if err != nil {
		return nil, "", err
	}
	with := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", with+` "$1"`, "sh", temp.Name())
	cmd.Stdin = f.In
	cmd.Stdout = tty.Of(f.Out).Writer
	cmd.Stderr = tty.Of(f.Err).Writer
	if err := cmd.Run(); err != nil {
		if edited, _ := os.ReadFile(temp.Name()); bytes.Equal(edited, text) {
			_ = os.Remove(temp.Name())
		}
		return nil, temp.Name(), message.Errorf("could not run editor %s: %w:"+
			"\nHINT: set VISUAL or EDITOR to another editor", with, err)
	}
	edited, err = os.ReadFile(temp.Name())
	return edited, temp.Name(), err
}

func applyFile(c *cli.Context, f *cmdutil.Factory) (err error) {
	var text []byte
	file := c.Args().First()
	if file == "-" {
		text, err = io.ReadAll(f.In)
	} else {
		text, err = os.ReadFile(file)
	}
	if err != nil {
		return f.WrapOpsError(err)
	}
	d, err := readDocument(file, text)
	if err == nil && d.isEmpty() {
		err = message.Errorf("file %s is empty: nothing was changed;"+
			"\nHINT: to remove all parameters, apply 'parameters: {}' with --replace", file)
	}
	if err != nil {
		return f.WrapOpsError(err)
	}
	return f.RunProcedure(c.Context, func(st view.Status) error {
		scope, err := parseScope(c, st.State)
		if err != nil {
			return err
		}
		return f.Ops.ChangeParameters(c.Context, st, scope, d.patch(c.Bool("replace")), readParameterOptions(c, f))
	})
}
