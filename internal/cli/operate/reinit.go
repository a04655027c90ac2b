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
	"matriarch/internal/view"
)

func reinitCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reinit", Usage: "clone a standby again", ArgsUsage: "NODE",
		Description: "The node's data directory is set aside once the clone is complete; until then both need room. " +
			"Refused for a primary, when the disk is too small, and when\n" +
			"postgresql.set_aside_limit directories are kept that may hold writes the group does not have.\n" +
			"The data comes from a backup or from the primary, by the setting replica_sources. If the backup or the " +
			"archive fails, it comes from the primary.\n" +
			"Example:\n   matriarch reinit work1-2 --wait\n   matriarch reinit work1-2 --from work1-3\n" +
			"   matriarch reinit work1-2 --from-backup --one-copy",
		Flags: []cli.Flag{
			cmdutil.StringFlag("from", "clone from this `NODE`, a standby that streams, to spare the primary"),
			cmdutil.BoolFlag("from-backup", "restore the newest backup and replay the archive, to spare all members"),
			cmdutil.BoolFlag("one-copy",
				"delete the node's data first, where the disk has no room for "+
					"two copies; only if all of it came from the primary"),
			cmdutil.BoolFlag("wait", "show the progress and return when the node streams"),
		},
		Action: f.ProcedureAction(reinit),
	}
}

func reinit(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	s := st.State
	n, err := cmdutil.FindServer(s, c.Args().First())
	if err != nil {
		return err
	}
	from, err := cmdutil.FindOptionalServer(s, c.String("from"))
	if err != nil {
		return err
	}
	o := agent.ReinitRequest{From: from.ID, FromBackup: c.Bool("from-backup"), OneCopy: c.Bool("one-copy")}
	plan, err := f.Ops.PlanReinit(s, n, o)
	if err == nil {
		err = f.Ops.Confirm(reinitQuestion(s, n, plan.Source, o.OneCopy))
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
	began := time.Now()
	cloned, err := plan.Await(f.CancelOnInterrupt(c.Context))
	if err != nil {
		return err
	}
	if cloned.Fallback != "" {
		f.Ops.Notify(n.Name + ": " + cloned.Fallback)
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
