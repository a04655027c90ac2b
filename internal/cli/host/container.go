package host

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/backup/newcluster"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/node/container"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/util/message"
	"matriarch/transport/pki"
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
				func(ctx context.Context, _ []string) error { return container.Run(ctx, newEnroller(f), f.Out) }),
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

// enroller implements container.Enroller with the code of the commands bootstrap and join.
type enroller struct{ f *cmdutil.Factory }

// newEnroller returns an enroller that prints only warnings, because the commands' instructions are meant for hosts.
func newEnroller(f *cmdutil.Factory) enroller {
	quiet := *f
	quiet.Out = io.Discard
	quiet.Err = f.Out
	quiet.ConfigFile = container.ImageVolume.ConfigFile()
	return enroller{&quiet}
}

func (e enroller) Bootstrap(
	ctx context.Context, cfg config.Config, settings fsm.Settings, d declaration.Declaration,
) (err error) {
	opts := bootstrapOptions{cfg: cfg, settings: settings, hasDatabases: true, declared: d}
	if r := d.Restore; r.From != "" {
		from := fsm.Source{Tool: fsm.PgBackRest, Name: r.From + declaration.StanzaSuffix}
		opts.fromBackup, err = parseFromBackupOptions(from, cmp.Or(r.To, fsm.Latest), r.Timelines)
		if err != nil {
			return err
		}
		opts.fromBackup.lockedRoles = d.ListWithPasswords()
		opts.fromBackup.check = func(c newcluster.CopyResult) error { return checkCopyFits(c, cfg, d.MainDatabase) }
	}
	if err := checkBootstrap(ctx, e.f.ConfigFile, opts); err != nil {
		return err
	}
	return bootstrap(ctx, e.f, opts)
}

// checkCopyFits returns an error if a container's variables do not describe the cluster that was restored.
func checkCopyFits(c newcluster.CopyResult, cfg config.Config, database string) error {
	if hasCitus := c.Topology != nil; hasCitus != cfg.Citus.Enabled {
		return fmt.Errorf("the backup needs MATRIARCH_CITUS=%t", hasCitus)
	}
	if !slices.Contains(c.Databases, database) {
		return fmt.Errorf("MATRIARCH_DATABASE is %s, but the backup has the databases %s", database,
			message.List(c.Databases))
	}
	return nil
}

func (e enroller) Join(
	ctx context.Context, cfg config.Config, invitation discovery.Invitation, roles declaration.Roles,
) error {
	token, err := pki.ParseToken(invitation.Token)
	if err != nil {
		return err
	}
	opts := joinOptions{cfg: cfg, addr: token.Server, token: token, nodeID: invitation.NodeID}
	opts.fromBackup = invitation.MustRestore
	opts.lockedRoles = roles.ListWithPasswords()
	return join(ctx, e.f, opts, nil)
}
