package operate

import (
	"cmp"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
)

func switchoverCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "switchover", Usage: "hand a group over to a standby; sessions on the old primary end",
		Description: "Clients of the whole cluster wait for a moment, mostly less than a second, while the primary " +
			"stops cleanly and the standby takes over. Nothing has\n" +
			"changed when it is refused or gives up before the primary stops.\n" +
			"Sessions on the old primary end (SQLSTATE 57P01) and must reconnect. In a worker's switchover, " +
			"sessions on the coordinator only wait.\n" +
			"Example:\n   matriarch switchover --group 1\n   matriarch switchover --group 1 --candidate work1-2 " +
			"--at 2026-03-01T03:00:00Z\n   matriarch switchover --group 1 --cancel",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("the group"),
			cmdutil.StringFlag("candidate", "the `NODE` that becomes primary; without: the best standby"),
			cmdutil.StringFlag("at",
				"wait until this `TIME`, as 2026-03-01T03:00:00Z or 03:00 (today or tomorrow, local time)"),
			cmdutil.BoolFlag("cancel", "cancel a planned switchover, or roll one back before its point of no return"),
			cmdutil.BoolFlag("dry-run", "show which standby would take over, or why none can, and change nothing"),
			cmdutil.BoolFlag("force",
				"end blocking transactions, and give up permanent slots that are not copied yet"),
			cmdutil.DurationFlag("wait-moves",
				"wait up to this `TIME` for shard moves to finish; with 0s, refuse while shards move", 0),
			cmdutil.DurationFlag("wait", "how long to follow what happens", 3*time.Minute),
		},
		Action: groupAction(f, switchover),
	}
}

func switchover(c *cli.Context, f *cmdutil.Factory, st view.Status, g fsm.Group) error {
	if c.Bool("cancel") {
		return cancelOperation(c, f, g)
	}
	to, err := cmdutil.FindOptionalServer(st.State, c.String("candidate"))
	if err != nil {
		return err
	}
	o := ops.SwitchoverOptions{
		Candidate: to.ID, Force: c.Bool("force"), WaitMoves: c.Duration("wait-moves"), Timeout: c.Duration("wait"),
	}
	if o.At, err = parseSchedule(c.String("at"), f.Now()); err != nil {
		return err
	}
	plan, err := f.Ops.PlanSwitchover(g, o)
	if err != nil {
		return err
	}
	f.WarnOfUnloggedTables(c.Context, st, g.ID)
	if c.Bool("dry-run") {
		to, err := plan.FetchCandidate(c.Context)
		if err != nil {
			return fmt.Errorf("it would be refused: %w", err)
		}
		return f.Done("group %d would switch over from %s to %s; nothing was changed\n%s", g.ID,
			nameOr(st.State, g.Lease.Holder, "no primary"), st.State.Name(to),
			describeClientPause(st.State, g, fsm.Switchover, o.Force))
	}
	if err := f.Ops.Confirm(switchoverQuestion(st, g, plan.Operation)); err != nil {
		return err
	}
	plan.OnStep = operationPrinter{f}.printStep
	res, err := plan.Run(f.CancelOnInterrupt(c.Context))
	if err == nil {
		operationPrinter{f}.printOperation(g.ID, res.Operation)
	}
	return err
}

func switchoverQuestion(st view.Status, g fsm.Group, op fsm.Operation) string {
	to, err := decide.ChooseSwitchoverCandidate(st.State, g, op.To, st.SinceKeepalive, wording.Describe)
	text := describePrimaryChange(st, g, cmp.Or(to, op.To))
	switch {
	case !op.Due.IsZero():
		text += " It begins at " + render.Time(op.Due) + "."
	case err != nil && st.Raft.Leads:
		text += " As things are, it will be refused: " + err.Error() + "."
	}
	if op.To == "" && len(st.State.Members(g.ID)) > 2 {
		text += " Without --candidate, the standby that is best by then takes over."
	}
	text += "\n" + describeClientPause(st.State, g, op.Kind, op.Force)
	if op.Force {
		text += " It also gives up permanent slots that are not copied yet."
	}
	return text
}
