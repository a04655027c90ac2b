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
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
)

func reinitCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reinit", Usage: "replace a standby's data directory with a new clone", ArgsUsage: "NODE",
		Description: "The old data directory is renamed when the clone is complete, so the disk needs " +
			"space for both. The command is refused for a primary, if the disk is too small, or " +
			"if the node already retains postgresql.set_aside_limit old data directories that " +
			"may contain writes missing on the primary.\n" +
			"The setting replica_sources chooses between a backup and the primary as the " +
			"source. If the backup or the WAL archive fails, the node is cloned from the " +
			"primary.\n" +
			"Example:\n" +
			"   matriarch reinit work1-2 --wait\n" +
			"   matriarch reinit work1-2 --from work1-3\n" +
			"   matriarch reinit work1-2 --from-backup --one-copy",
		Flags: []cli.Flag{
			cmdutil.StringFlag("from", "clone from the streaming standby `NODE`, to avoid load on the primary"),
			cmdutil.BoolFlag("from-backup", "restore the newest backup and replay archived WAL, "+
				"to avoid load on the other nodes"),
			cmdutil.BoolFlag("one-copy",
				"delete the old data directory first if the disk is too small for two copies; "+
					"refused if it may contain writes missing on the primary"),
			cmdutil.BoolFlag("wait", "show the progress, and wait until the node is streaming"),
		},
		Action: f.ProcedureAction(reinit),
	}
}

func reinit(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	s := st.State
	n, nodeErr := cmdutil.FindServer(s, c.Args().First())
	from, sourceErr := cmdutil.FindOptionalServer(s, c.String("from"))
	if nodeErr != nil {
		return errlist.Join(nodeErr, sourceErr)
	}
	o := agent.ReinitRequest{From: from.ID, FromBackup: c.Bool("from-backup"), OneCopy: c.Bool("one-copy")}
	plan, err := f.Ops.PlanReinit(c.Context, s, n, o)
	if err := errlist.Join(sourceErr, err); err != nil {
		return err
	}
	question := reinitQuestion(s, n, plan.Source, o.OneCopy)
	if f.DryRun {
		if err := checkMayOperate(c.Context, f, n); err != nil {
			return err
		}
		return f.StopIfDryRun(c.Context, question+"\nNot checked: whether the node has enough disk space, and whether "+
			"its old data can be replaced safely. The node checks both before it starts the clone.")
	}
	err = f.Ops.Confirm(question)
	if err == nil {
		err = plan.Run(c.Context)
	}
	if err != nil {
		return err
	}
	if !c.Bool("wait") {
		return f.Done("%s is being cloned from %s:\nHINT: 'matriarch list' shows the progress", n.Name, plan.Source)
	}
	began := time.Now()
	cloned, err := plan.Await(f.CancelOnInterrupt(c.Context))
	if err != nil {
		return err
	}
	if cloned.Fallback != "" {
		f.Ops.Notify(n.Name + ": " + cloned.Fallback)
	}
	return f.Done("%s was cloned from %s in %s and is streaming",
		n.Name, cmp.Or(cloned.From, plan.Source), fsm.FormatDuration(time.Since(began).Round(time.Second)))
}

func reinitQuestion(s *fsm.State, n fsm.Node, source string, oneCopy bool) string {
	if !oneCopy {
		return fmt.Sprintf("PostgreSQL on %s will be stopped and cloned again from %s. Its old data directory will "+
			"be renamed.",
			n.Name, source)
	}
	text := fmt.Sprintf("PostgreSQL on %s will be stopped, its data directory DELETED, "+
		"and the node cloned again from %s.",
		n.Name, source)
	isOtherStandby := func(o fsm.Node) bool { return o.ID != n.ID && o.Report.State == fsm.StateStreaming }
	if !slices.ContainsFunc(s.Members(n.Group), isOtherStandby) {
		text += " No other standby is streaming: no failover is possible until the clone is complete."
	}
	return text
}
