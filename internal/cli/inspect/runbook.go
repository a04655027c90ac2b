package inspect

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"matriarch/docs/runbooks"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

type runbook struct {
	Name  string `json:"name"`
	Title string `json:"title"`
	Text  string `json:"text,omitempty"` // Markdown
}

func runbookCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "runbook", Usage: "show what to do about a problem", ArgsUsage: "[NAME]",
		Description: "NAME is a runbook, or the code of a problem or an alert. Without NAME, the\n" +
			"runbooks are listed. No cluster is needed.\nExample:\n   matriarch runbook no-primary",
		Action: f.Action(showRunbook),
	}
}

func listRunbooks(f *cmdutil.Factory) error {
	var all []runbook
	for _, name := range runbooks.Names() {
		all = append(all, runbook{Name: name, Title: runbooks.Title(name)})
	}
	return f.Print(all, func(w tty.Stream) {
		for _, r := range all {
			fmt.Fprintf(w, "%-22s %s\n", r.Name, r.Title)
		}
		fmt.Fprintln(w, "\nRead one with: matriarch runbook NAME")
	})
}

func showRunbook(c *cli.Context, f *cmdutil.Factory) error {
	if !c.Args().Present() {
		return listRunbooks(f)
	}
	name := c.Args().First()
	if k, ok := view.KindOf(view.ProblemCode(name)); ok {
		name = k.Runbook
	}
	text, ok := runbooks.Text(name)
	if !ok {
		return cmdutil.Usagef("runbook: there is no runbook %q:\nHINT: 'matriarch runbook' lists them", name)
	}
	result := runbook{name, runbooks.Title(name), text}
	return f.Print(result, func(w tty.Stream) { fmt.Fprint(w, runbooks.PlainText(text)) })
}
