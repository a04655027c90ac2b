package operate

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// cancelOperation implements "switchover --cancel" and "restart --cancel". It cancels the group's scheduled or running
// switchover or restart, respectively.
func cancelOperation(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	g, err := cmdutil.FindGroup(c, st)
	if err != nil {
		return err
	}
	op, drop, err := f.Ops.PlanCancel(st.State, g, fsm.OperationKind(c.Command.Name))
	if err == nil {
		err = f.StopIfDryRun(c.Context, fmt.Sprintf("The %s is cancelled.", op.Kind), drop)
	}
	if err == nil {
		err = f.Ops.Submit(c.Context, drop)
	}
	if err != nil {
		return err
	}
	if op.By.Kind == fsm.AuthorNodeStop {
		f.Ops.Notifyf("%s is still being stopped, now without a switchover, so its clients will see errors", op.By.Name)
	}
	return f.Done("cancelled the %s%s", op.Kind, st.State.Label(g.ID).Of())
}

// operationPrinter prints the progress of a switchover or of a primary's restart.
type operationPrinter struct {
	f     *cmdutil.Factory
	state *fsm.State
	kind  fsm.OperationKind
}

func (p operationPrinter) printStep(step fsm.Step) {
	if p.f.IsTable() {
		fmt.Fprintf(p.f.Out, "  %-27s %6d ms\n", step.Phase.Describe(p.kind), step.DurationMS)
	}
}

// printOperation prints an operation that has ended or is scheduled.
func (p operationPrinter) printOperation(ctx context.Context, g fsm.GroupID, op fsm.Operation) {
	if op.Due.IsZero() {
		proxies := p.f.Ops.FetchProxyReports(ctx, p.state, proxy.SessionQuery{Group: g, Operation: op.ID})
		worded := struct {
			fsm.Operation
			Detail  string            `json:"detail,omitempty"`
			Proxies []ops.ProxyReport `json:"proxies,omitempty"`
		}{op, op.Reason.String(), proxies}
		_ = p.f.Print(worded, func(w tty.Stream) {
			fmt.Fprintln(w, view.EndingText(op.Ending)+ops.DescribeUnmovableSessions("Ended", proxies))
			var heldMS int64
			for _, r := range proxies {
				heldMS = max(heldMS, r.HeldMS)
				if r.Moving > 0 {
					fmt.Fprintf(w, "Still moving: %d through %s\n", r.Moving, r.Node)
				}
			}
			if heldMS > 0 {
				fmt.Fprintln(w, "Paused:", fsm.ReasonSessionsHeld.With(heldMS).String())
			}
		})
		return
	}
	group := p.state.Label(g)
	_ = p.f.Done("%s%s scheduled for %s; 'matriarch list' shows it, and 'matriarch %[1]s%[4]s --cancel' cancels it",
		op.Kind, group.Of(), render.Time(op.Due), group.Flag())
}

// warnOfSchedule prints a warning if the group has a scheduled operation, which the planned change does not cancel.
func warnOfSchedule(f *cmdutil.Factory, s *fsm.State, g fsm.Group) {
	if warning := view.ScheduleWarning(s, g); warning != "" {
		f.Warn(warning)
	}
}

// describePrimaryChange returns a text that names the group's current primary and the standby that will replace it,
// with the standby's replication lag.
func describePrimaryChange(st view.Status, g fsm.Group, candidateID fsm.NodeID) string {
	text := fmt.Sprintf("Primary%s: %s -> %s", st.State.Label(g.ID).Of(), cmp.Or(st.State.Name(g.Lease.Holder),
		"no primary"), cmp.Or(st.State.Name(candidateID), "the best standby"))
	for _, m := range view.Members(st) {
		if lag := render.GreaterLag(m); m.ID == candidateID && lag != nil {
			return text + " (" + progress.Size(*lag) + " behind)."
		}
	}
	return text + "."
}

// describeClientPause explains to the operator how a switchover or a primary's restart affects clients. The estimate of
// the downtime is based on the group's last operation of the same kind.
func describeClientPause(s *fsm.State, g fsm.Group, kind fsm.OperationKind, force bool) string {
	text := "Writes usually pause for less than 1s"
	if kind == fsm.Restart {
		text = "Writes pause while a primary restarts, usually for about 1s"
	}
	var ms int64
	for _, c := range view.ChangesOf(s, g.ID) {
		if c.Kind == kind {
			ms = c.GapMS
		}
	}
	if last := g.LastOp; last != nil && last.Kind == kind && last.Succeeded() {
		ms = cmp.Or(ms, last.PausedMS) // The history's length comes first, because the web page shows that.
	}
	if ms > 0 {
		text = fmt.Sprintf("Writes paused for about %.2fs in the last %s%s", float64(ms)/1000, kind, s.Label(g.ID).Of())
	}
	sessions := ". Sessions"
	movesSessions := slices.ContainsFunc(s.ProxiesTo(g.ID), func(n fsm.Node) bool { return n.Proxy.MovesSessions })
	if movesSessions {
		sessions = `. Proxies in mode "move" keep their sessions where possible. Other sessions`
	}
	text += sessions + " on the primary are terminated and must reconnect; new connections wait if they use " +
		"Matriarch's proxy, and fail otherwise."
	if limit := s.Cluster.Settings.PauseLockTimeout; force {
		text += " --force terminates blocking transactions."
	} else if (s.Cluster.Settings.Citus || movesSessions) && limit > 0 {
		text += " Open transactions can add up to " + view.Span(limit) + "."
	}
	if g.Backups.Run != nil {
		text += " The running backup is aborted, and Matriarch repeats it after a minute."
	}
	return text
}

// checkMayOperate returns an error if the caller's role does not permit operator requests to the target nodes. It is
// for dry runs. A node, even an arbiter, may always send such a request to itself.
func checkMayOperate(ctx context.Context, f *cmdutil.Factory, targets ...fsm.Node) error {
	if !slices.ContainsFunc(targets, func(n fsm.Node) bool { return n.ID != f.Client.Self().NodeID }) {
		return nil
	}
	return admin.CheckOperatorRole(ctx, f.Client)
}
