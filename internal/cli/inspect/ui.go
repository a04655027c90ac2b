package inspect

import (
	"cmp"
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/internal/api/ui"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/tty"
)

func uiCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "ui", Usage: "print a link that logs in to the web page", ArgsUsage: "[NODE]",
		Description: "Every node serves the page. The link works once, for 60 s, and needs no Raft leader.\n" +
			"Without NODE it leads to the first node that answers.\nExample:\n   matriarch ui\n   matriarch ui coord-2",
		Action: f.Action(printLoginLink),
	}
}

func printLoginLink(c *cli.Context, f *cmdutil.Factory) error {
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	n, err := cmdutil.FindNode(st.State, cmp.Or(c.Args().First(), st.Name))
	if err != nil {
		return err
	}
	link, err := ui.GetLoginCode.Send(c.Context, f.Client, n, ui.PageRequest{By: cmdutil.Operator().String()})
	if err != nil {
		return err
	}
	return f.Print(link, func(w tty.Stream) {
		fmt.Fprintf(w, "Open this link within 60 s. It works once.\n\n  %s#%s\n\n", link.URL, link.Code)
		fmt.Fprintf(w, "If the browser does not know the certificate, compare its SHA-256:\n  %s\n", link.Fingerprint)
		if !link.Writes {
			fmt.Fprintf(w, "The page is read-only: api.writes is off on %s.\n", n.Name)
		}
	})
}
