package config

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func importCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "take over PostgreSQL's parameters from the nodes' files",
		Description: "What the files of all nodes have in common is set for the cluster, and what those of a group " +
			"have in common for the group. Then it says what may be taken out of the files. " +
			"PostgreSQL goes on with the same values.\nExample:\n   matriarch config import --dry-run",
		Flags:  []cli.Flag{dryRunFlag(), forceFlag()},
		Action: f.ProcedureAction(importParameters),
	}
}

func importParameters(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	res, err := f.Ops.ImportParameters(c.Context, st, readParameterOptions(c, f))
	if err != nil {
		return err
	}
	return f.Print(res, func(w tty.Stream) { renderImported(w, res) })
}

func renderImported(w tty.Stream, v ops.ImportResult) {
	list := func(all []ops.FileKeys) {
		for _, x := range all {
			fmt.Fprintf(w, "  %s:\n    %s\n", strings.Join(x.Nodes, ", "), strings.Join(x.Keys, "\n    "))
		}
	}
	if len(v.Remove) == 0 {
		fmt.Fprintln(w, "the nodes' files have no parameters in common")
	} else {
		fmt.Fprintln(w, "\nA node's own file overrides what is set for the cluster. Once the import is made, take "+
			"these keys out of the files, then run 'matriarch reload':")
		list(v.Remove)
	}
	if len(v.Keep) > 0 {
		fmt.Fprintln(w, "These differ between nodes, and stay in the files:")
		list(v.Keep)
	}
}
