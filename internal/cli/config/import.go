package config

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func importCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "move PostgreSQL parameters from the nodes' configuration files into the cluster state",
		Description: "Parameters that are identical in the files of all nodes are set for the cluster. With Citus, " +
			"parameters that are identical within a group are set for that group. The command then lists the keys " +
			"that you can remove from the files. The values that PostgreSQL uses do not change.\n" +
			"Example:\n   matriarch config import --dry-run",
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
		fmt.Fprintln(w, "the nodes' configuration files have no parameters in common")
	} else {
		fmt.Fprintln(w, "\n"+
			"A node's configuration file overrides the cluster's values. After the import, remove these keys from "+
			"the files, then run 'matriarch reload':")
		list(v.Remove)
	}
	if len(v.Keep) > 0 {
		fmt.Fprintln(w, "These keys differ between nodes, so keep them in the files:")
		list(v.Keep)
	}
}
