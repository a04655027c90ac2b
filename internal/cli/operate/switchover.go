package operate

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
)

func switchoverCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "switchover", Usage: "shut down the primary cleanly and promote a standby",
		Description: "Writes pause, usually for less than a second, while the primary shuts down cleanly and a " +
			"standby is promoted. If the switchover is refused or aborted before the primary stops, nothing " +
			"changes.\nProxies in mode \"move\" keep their sessions where possible. " +
			"Other sessions on the old primary are terminated (SQLSTATE 57P01) and must reconnect. With Citus, " +
			"clients of the whole cluster wait; in a worker's switchover, sessions on the coordinator stay " +
			"connected.\nExample:\n   matriarch switchover\n" +
			"   matriarch switchover --candidate db2 --at 2026-03-01T03:00:00Z\n   matriarch switchover --cancel\n" +
			"With Citus:\n   matriarch switchover --group 1",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, the group `G`"),
			cmdutil.StringFlag("candidate", "the `NODE` to promote (default: the best standby)"),
			cmdutil.StringFlag("at",
				"schedule the switchover for this `TIME`, such as 2026-03-01T03:00:00Z or 03:00 (today or tomorrow, "+
					"local time)"),
			cmdutil.BoolFlag("cancel", "cancel a scheduled switchover, or abort a running one before the primary "+
				"stops"),
			cmdutil.BoolFlag("dry-run", "show which standby would take over, or why none can, and change nothing"),
			cmdutil.BoolFlag("force",
				"terminate blocking transactions, and continue even if the candidate is missing logical slots or "+
					"its host cannot serve the data"),
			waitMovesFlag(),
			cmdutil.DurationFlag("wait", "how long to wait without progress", 3*time.Minute),
		},
		Before: func(c *cli.Context) error {
			if c.NArg() == 1 {
				return cmdutil.Usagef("unexpected argument %q:\nHINT: to promote that node, use --candidate %[1]s",
					c.Args().First())
			}
			return nil
		},
		Action: f.ProcedureAction(switchover),
	}
}

func waitMovesFlag() cli.Flag {
	return cmdutil.DurationFlag("wait-moves", "wait up to this `TIME` for the running shard moves; the rebalance "+
		"continues afterwards (default: refuse while shards are moving)", 0)
}

func switchover(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	if c.Bool("cancel") {
		return cancelOperation(c, f, st)
	}
	g, groupErr := cmdutil.FindGroup(c, st)
	to, nodeErr := cmdutil.FindOptionalServer(st.State, c.String("candidate"))
	at, timeErr := ops.ParseSchedule(c.String("at"), f.Now())
	o := ops.SwitchoverOptions{
		Candidate: to.ID, At: at, Force: c.Bool("force"), WaitMoves: c.Duration("wait-moves"),
		Timeout: c.Duration("wait"),
	}
	if err := errlist.Join(groupErr, nodeErr, timeErr, o.Validate()); err != nil {
		if groupErr != nil {
			return err
		}
		put := fsm.ImmediateOperation(g.ID, fsm.Switchover, o.Candidate)
		if timeErr == nil { // Without a valid time, the switchover is checked as if it were due now.
			put.Operation.Due = at
		}
		return ops.WithRefusals(err, st.State, put)
	}
	plan, err := f.Ops.PlanSwitchover(g, o)
	if err == nil && !c.Bool("dry-run") {
		err = plan.CheckSwitchover(c.Context, st)
	}
	if err != nil {
		return err
	}
	f.WarnOfUnloggedTables(c.Context, st, g.ID)
	warnOfSchedule(f, st.State, g)
	if c.Bool("dry-run") && !o.At.IsZero() {
		return previewScheduledSwitchover(c.Context, f, st, g, plan)
	}
	if c.Bool("dry-run") {
		to, err := plan.FetchCandidate(c.Context)
		if err != nil {
			return fmt.Errorf("the switchover would be refused: %w", err)
		}
		warnOfHost(f, st.State, to)
		sessions := f.Ops.DescribeSessionsToEnd(c.Context, st.State, g.ID)
		return f.Done("%s would switch over from %s to %s; nothing was changed\n%s",
			st.State.Label(g.ID).String(), cmp.Or(st.State.Name(g.Lease.Holder), "no primary"),
			st.State.Name(to),
			describeClientPause(st.State, g, fsm.Switchover, o.Force)+sessions)
	}
	if o.Force || !o.At.IsZero() {
		likely, _ := decide.ChooseSwitchoverCandidate(st.State, g, o.Candidate, st.SinceKeepalive)
		warnOfHost(f, st.State, cmp.Or(o.Candidate, likely))
	}
	question := switchoverQuestion(st, g, plan.Operation)
	if o.At.IsZero() {
		question += f.Ops.DescribeSessionsToEnd(c.Context, st.State, g.ID)
	}
	if err := f.Ops.Confirm(question); err != nil {
		return err
	}
	plan.OnStep = operationPrinter{f, st.State, fsm.Switchover}.printStep
	res, err := plan.Run(f.CancelOnInterrupt(c.Context))
	if err == nil {
		operationPrinter{f, st.State, fsm.Switchover}.printOperation(c.Context, g.ID, res.Operation)
	}
	return err
}

// previewScheduledSwitchover is the dry run of a switchover with --at, which the leader checks only when it is due.
func previewScheduledSwitchover(
	ctx context.Context, f *cmdutil.Factory, st view.Status, g fsm.Group, plan *ops.OperationPlan,
) error {
	if err := f.Ops.CheckCommands(ctx, st, plan.OperationPut); err != nil {
		return fmt.Errorf("the switchover would be refused: %w", err)
	}
	if _, err := plan.FetchCandidate(ctx); err != nil {
		f.Ops.Notifyf("if the switchover were due now, it would be refused: %v", err)
	}
	return f.Done("the switchover would be scheduled; nothing was changed\n%s",
		switchoverQuestion(st, g, plan.Operation))
}

// warnOfHost prints a warning if the candidate's host would serve the data worse than the primary's.
func warnOfHost(f *cmdutil.Factory, s *fsm.State, candidate fsm.NodeID) {
	if why := decide.HostObstacle(s, s.Nodes[candidate]); !why.IsZero() {
		f.Warn(why.String())
	}
}

func switchoverQuestion(st view.Status, g fsm.Group, op fsm.Operation) string {
	to, _ := decide.ChooseSwitchoverCandidate(st.State, g, op.To, st.SinceKeepalive)
	text := describePrimaryChange(st, g, cmp.Or(to, op.To))
	if !op.Due.IsZero() {
		text += " The switchover starts at " + render.Time(op.Due) + "."
	}
	if op.To == "" && len(st.State.Members(g.ID)) > 2 {
		text += " Without --candidate, the best standby at that moment is promoted."
	}
	text += "\n" + describeClientPause(st.State, g, op.Kind, op.Force)
	if op.Force {
		text += " Logical slots that the candidate cannot copy will be lost."
	}
	return text
}
