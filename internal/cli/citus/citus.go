package citus

import (
	"fmt"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/ops/citusops"
)

func citusCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "citus", Usage: "show the Citus metadata, move shards, take worker groups out",
		Description: "Matriarch maintains pg_dist_node by itself; these commands are for an operator's decisions.\n" +
			"Example:\n   matriarch citus status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "compare the metadata of every node with what is wanted",
				Description: "Says for each database whether pg_dist_node is right, and shows its rows.\nExample:\n" +
					"   matriarch citus status --database app",
				Flags: []cli.Flag{
					databaseFlag(), cmdutil.ColumnsFlag(metadataColumns.Names()),
					cmdutil.BoolFlag("check", "exit with 1 if a node does not answer or anything differs"),
				},
				Action: f.Action(showStatus),
			},
			{
				Name: "rebalance", Usage: "spread shards over the groups",
				Description: "Shards move in the background, while clients read and write. " +
					"With --watch it shows what moves until all is done; a job under way is joined, and a\n" +
					"failover in between only makes it take longer.\n" +
					"Example:\n   matriarch citus rebalance --plan\n   matriarch citus rebalance --watch\n" +
					"   matriarch citus rebalance --stop",
				Flags: append(moveFlags(), cmdutil.GridFlag(moveHeader),
					cmdutil.StringFlag("strategy",
						"`NAME` in pg_dist_rebalance_strategy: by_disk_size, by_shard_count; without: "+
							"the database's default"),
					cmdutil.BoolFlag("plan", "show which shards would move, and change nothing; same as --dry-run"),
					cmdutil.BoolFlag("stop", "cancel the running job; moved shards stay where they are"),
				),
				Action: f.Action(rebalance),
			},
			{
				Name: "drain", Usage: "move all shards away from a worker group", ArgsUsage: "GROUP",
				Description: "The group takes no new shards, either. It stays a part of the cluster.\nExample:\n" +
					"   matriarch citus drain 2 --watch\n   matriarch citus drain 2 --undo",
				Flags: append(moveFlags(), cmdutil.BoolFlag("undo",
					"let it take shards again; nothing moves before the next rebalance")),
				Action: withGroupArgument(f, drainGroup),
			},
			{
				Name: "remove-group", Usage: "take a drained worker group out of the metadata", ArgsUsage: "GROUP",
				Description: "Refused while it has the only copy of a shard. " +
					"Its nodes go on until 'matriarch remove' takes them out, the last one included; " +
					"data directories stay.\n" +
					"Example:\n   matriarch citus remove-group 2",
				Flags: []cli.Flag{cmdutil.BoolFlag("drop-copies",
					"give up the group's copies of shards that other groups have, too")},
				Action: withGroupArgument(f, removeGroup),
			},
			{
				Name: "add-group", Usage: "take a retired worker group back", ArgsUsage: "GROUP",
				Description: "A new group needs no command: it is registered when its first node joins.\nExample:\n" +
					"   matriarch citus add-group 2",
				Flags: []cli.Flag{
					cmdutil.DurationFlag("wait", "how long to wait until it is registered", time.Minute),
				},
				Action: withGroupArgument(f, addGroup),
			},
		},
	}
}

func databaseFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "database", Aliases: []string{"d"},
		Usage: "only this `DATABASE`; without: all that are listed in the settings",
	}
}

// moveFlags returns the flags that "citus rebalance" and "citus drain" share.
func moveFlags() []cli.Flag {
	return []cli.Flag{
		databaseFlag(),
		&cli.StringFlag{
			Name: "mode",
			Usage: "how a shard is copied: auto (refuses tables without a primary key or replica identity), " +
				"force_logical or block_writes", Value: "auto",
		},
		&cli.BoolFlag{Name: "watch", Aliases: []string{"W"}, Usage: "show the progress until it is done"},
		&cli.Float64Flag{Name: "interval", Aliases: []string{"w"}, Usage: "watch, every so many `SECONDS`", Value: 1},
	}
}

// moveOptions are the options of the commands that move shards.
type moveOptions struct {
	citusops.MoveOptions

	watch    bool
	interval time.Duration
}

func readMoveFlags(c *cli.Context) (opts moveOptions, err error) {
	mode, seconds := c.String("mode"), c.Float64("interval")
	switch mode {
	case "auto":
		mode = ""
	case "", "force_logical", "block_writes":
	default:
		return opts, cmdutil.Usagef("mode %q must be auto, force_logical or block_writes", mode)
	}
	if seconds < 0.05 || seconds > 3600 {
		return opts, cmdutil.Usagef("interval %v must be 0.05 to 3600 seconds", seconds)
	}
	transfer := citus.RebalanceOptions{Strategy: c.String("strategy"), Mode: mode}
	request := citusops.MoveOptions{Database: c.String("database"), Transfer: transfer, AttachToActive: c.Bool("watch")}
	return moveOptions{request, c.Bool("watch"), time.Duration(seconds * float64(time.Second))}, nil
}

// withGroupArgument returns a CLI action that parses the first positional argument as a group number, and passes it to
// run.
func withGroupArgument(f *cmdutil.Factory, run func(*cli.Context, *cmdutil.Factory, fsm.GroupID) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		group, err := strconv.Atoi(c.Args().First())
		if err != nil || group < 0 {
			return cmdutil.Usagef("GROUP %q must be a number, as 'matriarch list' shows it", c.Args().First())
		}
		return run(c, f, fsm.GroupID(group))
	}
}

// prefixError prefixes an error from package citusops with the command's name.
func prefixError(f *cmdutil.Factory, err error) error {
	switch err.(type) { //nolint:errorlint // The procedures return these errors unwrapped.
	case citusops.DatabaseErrors, *ops.UnfinishedError:
		return f.AddCommandName(err)
	}
	return f.PrefixError(err)
}

func removeGroup(c *cli.Context, f *cmdutil.Factory, g fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	opts := citusops.RemoveOptions{Group: g, DropCopies: c.Bool("drop-copies")}
	plan := citusops.PlanRemoveGroup(c.Context, f.Ops, st.State, opts)
	warnOfUnreadSlots(f, plan.UnreadSlots)
	question := fmt.Sprintf("Group %d leaves the Citus metadata of every database. "+
		"Its data directories stay as they are.", g)
	if opts.DropCopies {
		question += " Each replicated shard that it holds will have one copy fewer."
	}
	if f.DryRun {
		if err := plan.Check(c.Context); err != nil {
			return prefixError(f, err)
		}
	}
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if err := plan.Run(c.Context); err != nil {
		return prefixError(f, err)
	}
	return f.Done("group %d is out of the metadata; take its nodes out with 'matriarch remove NODE', "+
		"or the group back with 'matriarch citus add-group %d'", g, g)
}

func addGroup(c *cli.Context, f *cmdutil.Factory, id fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	opts := citusops.ReturnOptions{Group: id, Timeout: c.Duration("wait")}
	plan, err := citusops.PlanReturnGroup(f.Ops, st, opts)
	if err != nil {
		return f.AddCommandName(err)
	}
	f.Warn(plan.MissingSlots...)
	if err := plan.Run(c.Context); err != nil {
		return prefixError(f, err)
	}
	return f.Done("group %d is registered again; 'matriarch citus rebalance' gives it shards", id)
}
