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
	"matriarch/internal/view"
	"matriarch/rpc"
)

func citusVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "citus", Usage: "show the Citus metadata, move shards, take worker groups out", Category: "Change",
		Description: "Matriarch maintains pg_dist_node by itself; these commands are for an operator's decisions.\nExample:\n   matriarch citus status",
		Subcommands: []*cli.Command{
			{
				Name: "status", Usage: "compare the metadata of every node with what is wanted",
				Description: "Says for each database whether pg_dist_node is right, and shows its rows.\nExample:\n   matriarch citus status --database app",
				Flags: []cli.Flag{
					databaseFlag(), cmdutil.ColumnsFlag(citusColumns.Names()),
					&cli.BoolFlag{Name: "check", Usage: "exit with 1 if a node does not answer or anything differs"},
				},
				Action: onCitus(f, 0, citusStatus),
			},
			{
				Name: "rebalance", Usage: "spread shards over the groups",
				Description: "Shards move in the background, while clients read and write. With --watch it shows what moves until all is done; a job under way is joined, and a\n" +
					"failover in between only makes it take longer.\n" +
					"Example:\n   matriarch citus rebalance --plan\n   matriarch citus rebalance --watch\n   matriarch citus rebalance --stop",
				Flags: append(moveFlags(), cmdutil.GridFlag(moveHeader),
					&cli.StringFlag{Name: "strategy", Usage: "`NAME` in pg_dist_rebalance_strategy: by_disk_size, by_shard_count; without: the database's default"},
					&cli.BoolFlag{Name: "plan", Aliases: []string{"dry-run"}, Usage: "say what would move, and change nothing"},
					&cli.BoolFlag{Name: "stop", Usage: "cancel the running job; moved shards stay where they are"},
				),
				Action: onCitus(f, 0, citusRebalance),
			},
			{
				Name: "drain", Usage: "move all shards away from a worker group", ArgsUsage: "GROUP",
				Description: "The group takes no new shards, either. It stays a part of the cluster.\nExample:\n   matriarch citus drain 2 --watch\n   matriarch citus drain 2 --undo",
				Flags:       append(moveFlags(), &cli.BoolFlag{Name: "undo", Usage: "let it take shards again; nothing moves before the next rebalance"}),
				Action:      onCitus(f, 1, citusDrain),
			},
			{
				Name: "remove-group", Usage: "take a drained worker group out of the metadata", ArgsUsage: "GROUP",
				Description: "Refused while it has the only copy of a shard. Its nodes go on until 'matriarch remove' takes them out, the last one included; data directories stay.\n" +
					"Example:\n   matriarch citus remove-group 2",
				Flags: []cli.Flag{cmdutil.YesFlag(), &cli.BoolFlag{
					Name: "drop-copies", Usage: "give up the group's copies of shards that other groups have, too",
				}},
				Action: onCitus(f, 1, citusRemoveGroup),
			},
			{
				Name: "add-group", Usage: "take a retired worker group back", ArgsUsage: "GROUP",
				Description: "A new group needs no command: it is registered when its first node joins.\nExample:\n   matriarch citus add-group 2",
				Flags:       []cli.Flag{&cli.DurationFlag{Name: "wait", Usage: "how long to wait until it is registered", Value: time.Minute}},
				Action:      onCitus(f, 1, citusAddGroup),
			},
		},
	}
}

func databaseFlag() cli.Flag {
	return &cli.StringFlag{Name: "database", Aliases: []string{"d"}, Usage: "only this `DATABASE`; without: all that are listed in the settings"}
}

// moveFlags are those of everything that makes shards move.
func moveFlags() []cli.Flag {
	return []cli.Flag{
		databaseFlag(),
		&cli.StringFlag{Name: "mode", Usage: "how a shard is copied: auto (refuses tables without a primary key or replica identity), force_logical or block_writes", Value: "auto"},
		&cli.BoolFlag{Name: "watch", Aliases: []string{"W"}, Usage: "show the progress until it is done"},
		&cli.Float64Flag{Name: "interval", Aliases: []string{"w"}, Usage: "watch, every so many `SECONDS`", Value: 1},
	}
}

// onCitus connects, and reads GROUP where there is one.
func onCitus(f *cmdutil.Factory, groups int, do func(*cli.Context, *cmdutil.Factory, cmdutil.Client, fsm.GroupID) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		args := c.Args().Slice()
		var g int
		if groups > 0 {
			var err error
			if g, err = strconv.Atoi(args[0]); err != nil || g < 0 {
				return cmdutil.Usagef("GROUP %q must be a number, as 'matriarch list' shows it", args[0])
			}
		}
		if m := c.String("mode"); m != "" && m != "auto" && m != "force_logical" && m != "block_writes" {
			return cmdutil.Usagef("mode %q must be auto, force_logical or block_writes", m)
		}
		if every := c.Float64("interval"); c.IsSet("interval") && (every < 0.05 || every > 3600) {
			return cmdutil.Usagef("interval %v must be 0.05 to 3600 seconds", every)
		}
		cl, err := f.Client()
		if err != nil {
			return err
		}
		return do(c, f, cl, fsm.GroupID(g))
	}
}

func citusAsk(c *cli.Context, g fsm.GroupID) admin.CitusRequest {
	mode := c.String("mode")
	if mode == "auto" {
		mode = ""
	}
	return admin.CitusRequest{Database: c.String("database"), Group: g, Options: citus.RebalanceOptions{Strategy: c.String("strategy"), Mode: mode}}
}

func leadCitus(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, call *admin.CitusCall, req admin.CitusRequest) ([]admin.CitusAnswer, error) {
	return cmdutil.CallLeader(ctx, f, cl, func(leader fsm.Node) ([]admin.CitusAnswer, error) { return call.Send(ctx, cl, leader, req) })
}

// failures joins what went wrong in single databases.
func failures(f *cmdutil.Factory, answers []admin.CitusAnswer) error {
	var errs []error
	for _, a := range answers {
		if a.Error != "" {
			errs = append(errs, errors.New(a.Error))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%s: %s", f.Command, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return nil
}

func citusRemoveGroup(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, g fsm.GroupID) error {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	warnOfUnreadSlots(c.Context, f, cl, st.State, g)
	req := citusAsk(c, g)
	req.DropCopies = c.Bool("drop-copies")
	question := fmt.Sprintf("Group %d leaves the Citus metadata of every database. "+
		"Its data directories stay as they are.", g)
	if req.DropCopies {
		question += " Each replicated shard that it holds will have one copy fewer."
	}
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if _, err := leadCitus(c.Context, f, cl, admin.CitusRemove, req); err != nil {
		return err
	}
	return f.Done("group %d is out of the metadata; take its nodes out with 'matriarch remove NODE', or the group back with 'matriarch citus add-group %d'", g, g)
}

func citusAddGroup(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, id fsm.GroupID) error {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	g, ok := st.State.Groups[id]
	switch {
	case !ok:
		return fmt.Errorf("add-group: there is no group %d: %s; a new one begins with 'matriarch join --group %d'", id, render.GroupNames(view.NewCluster(st)), id)
	case !g.Retired:
		return fmt.Errorf("add-group: group %d is not retired: it is registered by itself, see 'matriarch citus status'", id)
	}
	f.Warn(view.MissingSlotWarnings(st.State, id)...)
	back := false
	if err := f.Submit(c.Context, cl, fsm.GroupSet{Group: id, Retired: &back, By: cmdutil.Operator()}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("wait"))
	defer cancel()
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		answers, err := admin.CitusStatus.Send(ctx, cl, rpc.Nearest, admin.CitusRequest{})
		return err == nil && registered(answers, id), nil
	})
	if err != nil {
		return fmt.Errorf("add-group: group %d is taken back, but not registered after %s: see 'matriarch citus status'", id, c.Duration("wait"))
	}
	return f.Done("group %d is registered again; 'matriarch citus rebalance' gives it shards", id)
}

// registered reports whether the coordinator has the group's row in every database.
func registered(answers []admin.CitusAnswer, g fsm.GroupID) bool {
	for _, a := range answers {
		has := false
		for _, n := range a.Status.Nodes {
			for _, r := range n.Rows {
				has = has || n.Group == 0 && r.Group == g && r.Role == "primary" && r.Active
			}
		}
		if !has {
			return false
		}
	}
	return len(answers) > 0
}
