package citus

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
)

func citusCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "citus", Usage: "show the Citus metadata, move shards, and remove worker groups",
		Description: "Matriarch maintains pg_dist_node automatically. Use these commands to inspect it and to move " +
			"shards.\n" +
			"Example:\n   matriarch citus status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "check the Citus metadata on every primary",
				Description: "Reports for each database whether pg_dist_node matches the cluster, and shows its " +
					"rows.\nExample:\n" +
					"   matriarch citus status --database app",
				Flags: []cli.Flag{
					databaseFlag(), cmdutil.ColumnsFlag(metadataColumns.Names()),
					cmdutil.BoolFlag("check", "exit with status 1 if a primary is unreachable or the metadata is not "+
						"in sync"),
				},
				Action: f.Action(showStatus),
			},
			{
				Name: "rebalance", Usage: "distribute shards evenly across the worker groups",
				Description: "Shards move in the background while clients read and write. A failover only delays the " +
					"rebalance.\n--watch shows the progress until the rebalance finishes, or follows one that is " +
					"already running.\n" +
					"Example:\n   matriarch citus rebalance --plan\n   matriarch citus rebalance --watch\n" +
					"   matriarch citus rebalance --stop",
				Flags: append(moveFlags(), cmdutil.GridFlag(moveHeader),
					cmdutil.StringFlag("strategy",
						"`NAME` of the rebalance strategy, such as by_disk_size or by_shard_count (default: the "+
							"database's default strategy)"),
					cmdutil.BoolFlag("plan", "show which shards would move, and change nothing; same as --dry-run"),
					cmdutil.BoolFlag("stop",
						"cancel the running rebalance or drain; completed shard moves are not undone"),
				),
				Action: f.Action(rebalance),
			},
			{
				Name: "drain", Usage: "move all shards away from worker groups", ArgsUsage: "GROUP...",
				Description: "The groups also stop receiving new shards. They remain part of the cluster.\nExample:\n" +
					"   matriarch citus drain 2 3 --watch\n   matriarch citus drain 2 --undo",
				Flags: append(moveFlags(), cmdutil.BoolFlag("undo",
					"allow shards on the groups again; no shards move until the next rebalance")),
				Action: f.Action(drainGroups),
			},
			setPasswordCommand(f),
			removeGroupCommand(f),
			{
				Name: "add-group", Usage: "add a removed worker group back to the Citus metadata", ArgsUsage: "GROUP",
				Description: "Reverses 'matriarch citus remove-group'. A new group is registered automatically when " +
					"its first node joins.\nExample:\n" +
					"   matriarch citus add-group 2",
				Flags: []cli.Flag{
					cmdutil.DurationFlag("wait", "how long to wait for the group to appear in pg_dist_node",
						time.Minute),
				},
				Action: f.Action(addGroup),
			},
		},
	}
}

func removeGroupCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "remove-group", Usage: "remove a drained or lost worker group from the Citus metadata",
		ArgsUsage: "GROUP...",
		Description: "Fails if the group has the only copy of a shard. The group's nodes keep running until " +
			"you remove\neach of them with 'matriarch remove'. Data directories are not deleted.\n" +
			"--accept-data-loss removes groups that are lost permanently, and recreates their shards empty.\n" +
			"Example:\n   matriarch citus remove-group 2\n" +
			"   matriarch citus remove-group 2 --accept-data-loss --dry-run",
		Flags: []cli.Flag{
			cmdutil.BoolFlag("drop-copies",
				"discard this group's copies of shards that also exist on other groups"),
			cmdutil.BoolFlag("accept-data-loss",
				"abandon the shards of groups in which no responding member has data"),
		},
		Action: f.Action(removeGroups),
	}
}

func databaseFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "database", Aliases: []string{"d"},
		Usage: "limit the command to this `DATABASE` (default: every database in the setting \"databases\")",
	}
}

// moveFlags returns the flags that "citus rebalance" and "citus drain" share.
func moveFlags() []cli.Flag {
	return []cli.Flag{
		databaseFlag(),
		&cli.StringFlag{
			Name: "mode",
			Usage: "shard transfer mode: auto (refuses tables without a primary key or replica identity), " +
				"force_logical or block_writes", Value: "auto",
		},
		cmdutil.BoolFlag("parallel", "transfer several reference tables and colocated shards at once, if the "+
			"parameters citus.max_background_task_* allow it"),
		&cli.BoolFlag{Name: "watch", Aliases: []string{"W"}, Usage: "show the progress until all shards have moved"},
		&cli.Float64Flag{
			Name: "interval", Aliases: []string{"w"}, Usage: "refresh interval for --watch, in `SECONDS`",
			Value: 1,
		},
	}
}

// moveOptions are the options of the commands that move shards.
type moveOptions struct {
	citusops.MoveOptions

	watch    bool
	interval time.Duration
}

func readMoveFlags(c *cli.Context) (moveOptions, error) {
	var errs []error
	mode, seconds := c.String("mode"), c.Float64("interval")
	switch mode {
	case "auto":
		mode = ""
	case "", "force_logical", "block_writes":
	default:
		errs = append(errs, cmdutil.Usagef("--mode %q must be auto, force_logical or block_writes", mode))
	}
	if seconds < 0.05 || seconds > 3600 {
		errs = append(errs, cmdutil.Usagef("--interval %v must be between 0.05 and 3600 seconds", seconds))
	}
	if c.Bool("plan") && c.Bool("stop") {
		errs = append(errs, cmdutil.Usagef("--plan and --stop cannot be used together"))
	}
	transfer := citus.RebalanceOptions{Strategy: c.String("strategy"), Mode: mode, Parallel: c.Bool("parallel")}
	request := citusops.MoveOptions{Database: c.String("database"), Transfer: transfer, AttachToActive: c.Bool("watch")}
	return moveOptions{request, c.Bool("watch"), time.Duration(seconds * float64(time.Second))}, errlist.Join(errs...)
}

func parseGroup(arg string) (fsm.GroupID, error) {
	group, err := strconv.Atoi(arg)
	if err != nil || group < 0 {
		return 0, cmdutil.Usagef("GROUP %q must be a number:\nHINT: 'matriarch list' shows the group numbers", arg)
	}
	return fsm.GroupID(group), nil
}

// wrapCitusError is Factory.WrapOpsError for package citusops. An error that lists databases or reports unfinished work
// only gets the command's name, whatever errors it wraps.
func wrapCitusError(f *cmdutil.Factory, err error) error {
	switch err.(type) { //nolint:errorlint // The procedures return these errors unwrapped.
	case citusops.DatabaseErrors, *ops.UnfinishedError:
		return f.AddCommandName(err)
	}
	return f.WrapOpsError(err)
}

// parseGroups returns the valid arguments of a command that takes GROUP..., and an error for the others.
func parseGroups(c *cli.Context) (groups []fsm.GroupID, _ error) {
	var errs []error
	for _, arg := range c.Args().Slice() {
		group, err := parseGroup(arg)
		errs = append(errs, err)
		if err == nil {
			groups = append(groups, group)
		}
	}
	if c.NArg() == 0 {
		errs = append(errs, cmdutil.Usagef("GROUP is missing"))
	}
	return groups, errlist.Join(errs...)
}

// removeGroups implements "citus remove-group". Lost groups must be removed together, because a removal updates the
// metadata on every other group.
func removeGroups(c *cli.Context, f *cmdutil.Factory) error {
	groups, err := parseGroups(c)
	if c.NArg() > 1 && !c.Bool("accept-data-loss") {
		err = errlist.Join(err,
			cmdutil.Usagef("unexpected argument %q:\nHINT: only --accept-data-loss removes several groups",
				c.Args().Get(1)))
	}
	switch {
	case err != nil:
		return withGroupErrors(c, f, err, groups...)
	case c.Bool("accept-data-loss"):
		return removeLostGroups(c, f, groups)
	}
	return removeGroup(c, f, groups[0])
}

// withGroupErrors completes a usage error with an error for each group that is not a worker group. For a valid request,
// the Raft leader makes this check.
func withGroupErrors(c *cli.Context, f *cmdutil.Factory, usageErr error, groups ...fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return usageErr
	}
	errs := []error{usageErr}
	for _, id := range groups {
		_, err := cmdutil.ViewGroup(st, &id)
		if id == 0 {
			err = errors.New("group 0 is the coordinator, not a worker group")
		}
		errs = append(errs, err)
	}
	return errlist.Join(errs...)
}

func removeGroup(c *cli.Context, f *cmdutil.Factory, g fsm.GroupID) error {
	st, err := f.LeaderStatus(c.Context)
	if err != nil {
		return err
	}
	opts := citusops.RemoveOptions{Group: g, DropCopies: c.Bool("drop-copies")}
	plan := citusops.PlanRemoveGroup(c.Context, f.Ops, st.State, opts)
	warnOfUnreadSlots(f, plan.UnreadSlots)
	question := fmt.Sprintf("Group %d will be removed from the Citus metadata of every database. Its data "+
		"directories are not changed.", g)
	if opts.DropCopies {
		question += " Each replicated shard that it holds will have one copy fewer."
	}
	if f.DryRun {
		if err := plan.Check(c.Context); err != nil {
			return wrapCitusError(f, err)
		}
	}
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if err := plan.Run(c.Context); err != nil {
		return wrapCitusError(f, err)
	}
	return f.Done("group %d was removed from the Citus metadata;"+
		"\nHINT: remove its nodes with 'matriarch remove NODE', or add the group back with 'matriarch citus "+
		"add-group %d'", g, g)
}

func addGroup(c *cli.Context, f *cmdutil.Factory) error {
	id, err := parseGroup(c.Args().First())
	if err != nil {
		return err
	}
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
		return wrapCitusError(f, err)
	}
	return f.Done("group %d is registered again;\nHINT: run 'matriarch citus rebalance' to move shards to it", id)
}
