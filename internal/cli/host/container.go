package host

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/node/container"
)

func containerCommand(f *cmdutil.Factory) *cli.Command {
	subcommand := func(name, args, usage, example string, run func(context.Context, []string) error) *cli.Command {
		return &cli.Command{
			Name: name, ArgsUsage: args, Usage: usage, Before: cmdutil.RefuseContext,
			Description: "See docs/guide/containers.md.\nExample: matriarch container " + name + example,
			Action: func(c *cli.Context) error {
				ctx, stop := signal.NotifyContext(c.Context, syscall.SIGTERM, syscall.SIGINT)
				defer stop()
				return run(ctx, c.Args().Slice())
			},
		}
	}
	return &cli.Command{
		Name: "container", Usage: "run a node in a container",
		Description: "The image, the Compose file and the Helm chart run these commands.\n" +
			"Example: matriarch container run",
		Subcommands: []*cli.Command{
			subcommand("run", "", "bootstrap or join if the volume is empty, and then run the node", "",
				func(ctx context.Context, _ []string) error { return container.Run(ctx, f.Out) }),
			subcommand("check-ready", "", "fail unless this container's node is ready", "",
				func(ctx context.Context, _ []string) error { return container.CheckReady(ctx) }),
			subcommand("check-peers", "", "fail if MATRIARCH_PEERS omits a member of the running cluster", "",
				checkContainerPeers),
			subcommand("wait", "", "wait until the declaration and the application's password are in effect", "",
				func(ctx context.Context, _ []string) error {
					log := slog.New(slog.NewTextHandler(f.Err, nil))
					if err := container.AwaitFilesApplied(ctx, os.Environ(), log); err != nil {
						return err
					}
					return f.Done("the declaration and the password are in effect")
				}),
			subcommand("create-secrets", "DIR", "generate the secret files that are missing in a directory",
				" /etc/matriarch/secrets",
				func(_ context.Context, args []string) error { return container.CreateSecrets(args[0]) }),
		},
	}
}

func checkContainerPeers(ctx context.Context, _ []string) error {
	peers, err := container.ParsePeers(os.Environ())
	if err != nil {
		return err
	}
	return container.CheckNoMemberOmitted(ctx, peers)
}
