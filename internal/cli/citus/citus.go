package citus

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/view"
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
					&cli.BoolFlag{
						Name: "plan", Aliases: []string{"dry-run"}, Usage: "say what would move, and change nothing",
					},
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
				Flags: []cli.Flag{cmdutil.YesFlag(), cmdutil.BoolFlag("drop-copies",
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

// moveFlags returns the flags that readMoveFlags reads.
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
	request  admin.CitusRequest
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
	request := admin.CitusRequest{
		Database: c.String("database"), Options: citus.RebalanceOptions{Strategy: c.String("strategy"), Mode: mode},
	}
	return moveOptions{request, c.Bool("watch"), time.Duration(seconds * float64(time.Second))}, nil
}

// withGroupArgument returns an action that parses the argument GROUP first.
func withGroupArgument(f *cmdutil.Factory, run func(*cli.Context, *cmdutil.Factory, fsm.GroupID) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		group, err := strconv.Atoi(c.Args().First())
		if err != nil || group < 0 {
			return cmdutil.Usagef("GROUP %q must be a number, as 'matriarch list' shows it", c.Args().First())
		}
		return run(c, f, fsm.GroupID(group))
	}
}

// callLeader sends a request that changes the metadata, which only the Raft leader may do.
func callLeader(
	ctx context.Context, f *cmdutil.Factory, call *admin.CitusCall, req admin.CitusRequest,
) ([]admin.CitusAnswer, error) {
	if err := f.Connect(); err != nil {
		return nil, err
	}
	answers, err := ops.CallLeader(ctx, f.Client, call, req)
	return answers, f.NameError(err)
}

// joinDatabaseErrors returns one error with the failures of all databases, or nil if there were none.
func joinDatabaseErrors(f *cmdutil.Factory, answers []admin.CitusAnswer) error {
	var failures []string
	for _, a := range answers {
		if a.Error != "" {
			failures = append(failures, strings.ReplaceAll(a.Error, "\n", "; "))
		}
	}
	if len(failures) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %s", f.Command, strings.Join(failures, "; "))
}

func removeGroup(c *cli.Context, f *cmdutil.Factory, g fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	warnOfUnreadSlots(c.Context, f, st.State, g)
	req := admin.CitusRequest{Group: g, DropCopies: c.Bool("drop-copies")}
	question := fmt.Sprintf("Group %d leaves the Citus metadata of every database. "+
		"Its data directories stay as they are.", g)
	if req.DropCopies {
		question += " Each replicated shard that it holds will have one copy fewer."
	}
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if _, err := callLeader(c.Context, f, admin.CitusRemove, req); err != nil {
		return err
	}
	return f.Done("group %d is out of the metadata; take its nodes out with 'matriarch remove NODE', "+
		"or the group back with 'matriarch citus add-group %d'", g, g)
}

func addGroup(c *cli.Context, f *cmdutil.Factory, id fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	g, ok := st.State.Groups[id]
	switch {
	case !ok:
		return fmt.Errorf("add-group: there is no group %d: %s; a new one begins with 'matriarch join --group %d'", id,
			render.GroupNames(view.NewCluster(st)), id)
	case !g.Retired:
		return fmt.Errorf("add-group: group %d is not retired: it is registered by itself, "+
			"see 'matriarch citus status'", id)
	}
	f.Warn(view.MissingSlotWarnings(st.State, id)...)
	err = ops.ReturnGroup(c.Context, f.Ops, id, c.Duration("wait"))
	if _, isUnfinished := errors.AsType[*ops.UnfinishedError](err); isUnfinished {
		return fmt.Errorf("add-group: %w", err)
	} else if err != nil {
		return f.NameError(err)
	}
	return f.Done("group %d is registered again; 'matriarch citus rebalance' gives it shards", id)
}
