package operate

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func reinitCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reinit", Usage: "clone a standby again", ArgsUsage: "NODE", Category: "Change",
		Description: "The node's data directory is set aside once the clone is complete; until then both need room. " +
			"Refused for a primary, when the disk is too small, and when\n" +
			"postgresql.set_aside_limit directories are kept that may hold writes the group does not have.\n" +
			"The data comes from a backup or from the primary, by the setting replica_sources. If the backup or the " +
			"archive fails, it comes from the primary.\n" +
			"Example:\n   matriarch reinit work1-2 --wait\n   matriarch reinit work1-2 --from work1-3\n" +
			"   matriarch reinit work1-2 --from-backup --one-copy",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:  "from",
				Usage: "clone from this `NODE`, a standby that streams, to spare the primary",
			},
			&cli.BoolFlag{
				Name:  "from-backup",
				Usage: "restore the newest backup and replay the archive, to spare all members",
			},
			&cli.BoolFlag{
				Name: "one-copy", Usage: "delete the node's data first, where the disk has no room for " +
					"two copies; only if all of it came from the primary",
			},
			&cli.BoolFlag{Name: "wait", Usage: "show the progress and return when the node streams"},
			cmdutil.YesFlag(),
		},
		Action: func(c *cli.Context) error {
			if c.IsSet("from") && c.Bool("from-backup") {
				return cmdutil.Usagef("give --from or --from-backup, not both")
			}
			return f.RunProcedure(c.Context, func(r *ops.Runner, st view.Status) error {
				return reinit(c, f, r, st.State)
			})
		},
	}
}

func reinit(c *cli.Context, f *cmdutil.Factory, r *ops.Runner, s *fsm.State) error {
	n, err := cmdutil.FindServer(s, c.Args().First())
	if err != nil {
		return err
	}
	from, err := cmdutil.FindOptionalServer(s, c.String("from"))
	if err != nil {
		return err
	}
	o := agent.ReinitRequest{From: from.ID, FromBackup: c.Bool("from-backup"), OneCopy: c.Bool("one-copy")}
	plan, err := r.PlanReinit(s, n, o)
	if err == nil {
		err = r.Confirm(reinitQuestion(s, n, plan.Source, o.OneCopy))
	}
	if err == nil {
		err = plan.Run(c.Context)
	}
	if err != nil {
		return err
	}
	if !c.Bool("wait") {
		return f.Done("%s is being cloned from %s: 'matriarch list' shows the progress", n.Name, plan.Source)
	}
	ctx, stop := cmdutil.CancelOnInterrupt(c.Context)
	defer stop()
	began := time.Now()
	cloned, err := plan.Await(ctx)
	if err != nil {
		return err
	}
	if cloned.Fallback != "" {
		r.Notify(n.Name + ": " + cloned.Fallback)
	}
	return f.Done("%s was cloned from %s in %s and streams",
		n.Name, cmp.Or(cloned.From, plan.Source), time.Since(began).Round(time.Second))
}

func reinitQuestion(s *fsm.State, n fsm.Node, source string, oneCopy bool) string {
	if !oneCopy {
		return fmt.Sprintf("PostgreSQL of %s is stopped, cloned again from %s, and its data directory set aside.",
			n.Name, source)
	}
	text := fmt.Sprintf("PostgreSQL of %s is stopped, its data directory DELETED, and then cloned again from %s.",
		n.Name, source)
	isOtherStandby := func(o fsm.Node) bool { return o.ID != n.ID && o.Report.State == fsm.StateStreaming }
	if !slices.ContainsFunc(s.Members(n.Group), isOtherStandby) {
		text += " No other standby streams: until the clone is complete, no node can take over from the primary."
	}
	return text
}
