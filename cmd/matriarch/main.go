// Command matriarch runs a node of a PostgreSQL or Citus cluster, and is the operator's command line. The commands are
// in the package internal/cli.
package main

import (
	"context"
	"os"

	"matriarch/internal/cli"
	"matriarch/internal/cli/cmdutil"
)

func main() {
	os.Exit(cli.Run(context.Background(), cmdutil.NewFactory(os.Stdin, os.Stdout, os.Stderr), os.Args))
}
