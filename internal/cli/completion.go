package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/clidoc"
	"matriarch/internal/identity"
	"matriarch/internal/version"
)

func completionVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "completion", Usage: "print a shell completion script", ArgsUsage: strings.Join(clidoc.Shells(), "|"), Category: "Look",
		Description: "The packages install it already.\nExample:\n   matriarch completion bash > /etc/bash_completion.d/matriarch",
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			if err := checkArguments("SHELL", c.Args()); err != nil {
				return err
			}
			script, ok := clidoc.Completion(newApp(f), args[0])
			if !ok {
				return cmdutil.Usagef("shell %q must be one of %s", args[0], strings.Join(clidoc.Shells(), ", "))
			}
			_, err := f.Out.Write(script)
			return err
		},
	}
}

// manpagesVerb is for the build of the packages only.
func manpagesVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "manpages", Usage: "write the man pages", ArgsUsage: "DIR", Category: "Look", Hidden: true,
		Description: "Writes one page for each command into an existing directory.\nExample:\n   matriarch manpages man/",
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			for name, page := range clidoc.ManPages(newApp(f), version.Number) {
				if err := os.WriteFile(filepath.Join(args[0], name), page, 0o644); err != nil { //nolint:gosec // for everybody to read
					return fmt.Errorf("write man pages: %w", err)
				}
			}
			return nil
		},
	}
}

// namesVerb is for the completion scripts. It asks no node, and is silent where it may not read: a shell must neither hang nor complain.
func namesVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "names", Usage: "print the nodes or groups that this host knows", ArgsUsage: "nodes|groups", Category: "Look", Hidden: true,
		Description: "Example:\n   matriarch names nodes",
		Action: func(c *cli.Context) error {
			var peers []identity.Peer
			if cfg, err := f.LoadConfig(); err == nil && !c.IsSet("context") {
				peers, _ = identity.Dir(cfg.StateDir).Peers()
			}
			var names []string
			for _, p := range peers {
				if c.Args().First() == "nodes" {
					names = append(names, p.Name)
				} else if p.Group != fsm.NoGroup {
					names = append(names, fmt.Sprint(p.Group))
				}
			}
			slices.Sort(names)
			for _, name := range slices.Compact(names) {
				fmt.Fprintln(f.Out, name)
			}
			return nil
		},
	}
}
