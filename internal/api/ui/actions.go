package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/ops"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// actions maps the name of each action on the web page to the function that prepares it. The function fills in an
// actionPlan and changes nothing in the cluster. No action can lose a commit, terminates a blocking transaction, or
// needs more than the operator role.
var actions = map[string]func(*actionPlan, context.Context) error{
	"switchover":        (*actionPlan).switchover,
	"cancel":            (*actionPlan).cancel,
	"pause":             (*actionPlan).pause,
	"resume":            (*actionPlan).resume,
	"maintenance-begin": (*actionPlan).beginMaintenance,
	"maintenance-end":   (*actionPlan).endMaintenance,
	"restart":           (*actionPlan).restart,
	"rebalance-stop":    (*actionPlan).stopRebalance,
}

// setTitle sets the title of the confirmation page, the label of its button, and the equivalent command line.
func (a *actionPlan) setTitle(title, button, command string) {
	a.Title = title
	a.Button = button
	a.Command = command
}

func (a *actionPlan) label() fsm.GroupLabel { return a.state.Label(a.g.ID) }

func (a *actionPlan) addEffect(format string, args ...any) {
	a.Effects = append(a.Effects, fmt.Sprintf(format, args...))
}

// chooseStandby adds a form field for selecting one of the group's standbys. It returns the standby with the given
// name, or the zero Node if the name is empty.
func (a *actionPlan) chooseStandby(label, name string) (chosen fsm.Node, err error) {
	f := formField{Name: "node", Label: label, Value: name}
	for _, n := range a.state.Members(a.g.ID) {
		if n.ID != a.g.Lease.Holder {
			f.Choices, chosen = append(f.Choices, n.Name), either(n.Name == f.Value, n, chosen)
		}
	}
	if len(f.Choices) == 0 {
		return chosen, fmt.Errorf("%s has no standby", a.label())
	}
	a.Fields = append(a.Fields, f)
	if f.Value != chosen.Name {
		return chosen, fmt.Errorf("node %q is not a standby%s", name, a.label().Of())
	}
	return chosen, nil
}

func (a *actionPlan) switchover(ctx context.Context) error {
	a.Title, a.Command = "Switch "+a.label().String()+" over?", "matriarch switchover"+a.label().Flag()
	to, err := a.chooseStandby("New primary", a.options.Get("node"))
	if err != nil {
		return err
	}
	now, at := a.runner.Now(), a.options.Get("at")
	a.Fields = append(a.Fields, formField{
		Name: "at", Label: "When (" + now.Local().Format("MST") + "; empty: now)",
		Type: "datetime-local", Value: at,
	})
	o := ops.SwitchoverOptions{Candidate: to.ID}
	if at != "" {
		due, err := time.ParseInLocation("2006-01-02T15:04", at, time.Local)
		if err != nil || !due.After(now) {
			return errors.New("enter a time in the future, such as 2030-03-01T03:00")
		}
		o.At = due.UTC()
		a.Command += " --at " + o.At.Format(time.RFC3339)
		a.addEffect("The switchover starts at %s, after the same checks.", formatTime(due))
	}
	op, err := a.runner.PlanSwitchover(a.g, o)
	if err != nil {
		return err
	}
	op.Operation.To, err = op.FetchCandidate(ctx)
	if err != nil {
		return err
	}
	from, to := a.state.Nodes[a.g.Lease.Holder], a.state.Nodes[op.Operation.To]
	a.Fields[0].Value = to.Name
	a.Button = either(o.At.IsZero(), "Switch over to "+to.Name+" now",
		"Schedule the switchover to "+to.Name+" for "+formatTime(o.At))
	a.Confirm, a.ConfirmRole = from.Name, "the current primary"
	a.Command = a.Command + " --candidate " + to.Name
	a.addEffect("%s (%s behind) becomes the primary, and %s its standby. No commit is lost.", to.Name,
		progress.Size(max(0, int64(from.Report.Replay)-int64(to.Report.Replay))), from.Name)
	wait := "usually for less than a second"
	for _, c := range view.ChangesOf(a.state, a.g.ID) {
		wait = either(c.Kind == fsm.Switchover && c.Gap() != "", "last time for "+c.Gap(), wait)
	}
	a.addEffect("Writes are interrupted, %s. Sessions on %s are terminated, unless a proxy moves them.",
		wait, from.Name)
	if o.At.IsZero() {
		a.Effects = append(a.Effects, strings.Split(a.runner.DescribeSessionsToEnd(ctx, a.state, a.g.ID), "\n")[1:]...)
	}
	if warning := a.runner.UnloggedWarning(ctx, a.st, a.g.ID); warning != "" {
		a.addEffect("%s", warning)
	}
	if a.g.Backups.Run != nil {
		a.addEffect("The running backup is aborted, and Matriarch retries it after a minute.")
	}
	a.cmd = op.OperationPut
	return nil
}

func (a *actionPlan) cancel(context.Context) error {
	op, drop, err := a.runner.PlanCancel(a.st.State, a.g, "")
	if err != nil {
		return err
	}
	name := view.OperationName(a.state, *op) +
		either(op == a.g.Scheduled, " scheduled for "+formatTime(op.Due), " that is in progress")
	a.setTitle("Cancel the "+string(op.Kind)+a.label().Of()+"?", "Cancel the "+name,
		"matriarch "+string(op.Kind)+a.label().Flag()+" --cancel")
	a.addEffect("The %s that %s requested is cancelled. The primary is unchanged.", op.Kind, op.By.String())
	a.subject, a.cmd = op.ID, drop
	return nil
}

func (a *actionPlan) setAutomaticFailover(on bool) error {
	set, err := ops.PlanAutomaticFailover(a.runner, a.g, on)
	a.Reason, a.cmd = true, set
	a.run = func(ctx context.Context) error { return a.runner.ChangeGroupSettings(ctx, a.st, set) }
	return err
}

func (a *actionPlan) pause(context.Context) error {
	a.setTitle("Pause automatic failover"+a.label().In()+"?", "Pause failover"+a.label().In()+" now",
		"matriarch config set"+a.label().Flag()+" automatic_failover=false")
	a.addEffect("Clients are not affected now. If the primary fails, %s accepts no writes until the primary is back "+
		"or an operator fails over.", a.label())
	return a.setAutomaticFailover(false)
}

func (a *actionPlan) resume(context.Context) error {
	a.setTitle("Resume automatic failover"+a.label().In()+"?", "Resume failover"+a.label().In()+" now",
		"matriarch config set"+a.label().Flag()+" automatic_failover=true")
	a.addEffect("%s", either(a.g.HasHolder(), "If the primary fails, a standby takes over.",
		"There is no primary: an election starts immediately."))
	return a.setAutomaticFailover(true)
}

func (a *actionPlan) beginMaintenance(ctx context.Context) error {
	a.setTitle("Begin maintenance"+a.label().Of()+"?", "Begin maintenance"+a.label().Of()+" now",
		"matriarch maintenance begin"+a.label().Flag())
	text := cmp.Or(a.options.Get("for"), "4h")
	a.Fields = []formField{{Name: "for", Label: "Alert if it lasts longer than", Type: "text", Value: text}}
	d, _ := fsm.ParseDuration(text) // Malformed text gives 0, which is refused below.
	begin, err := a.runner.PlanMaintenanceBegin(ctx, a.state, a.g, ops.MaintenanceOptions{
		For: d, Timeout: actionTimeout,
	})
	if ops.IsError[ops.OptionError](err) {
		return errors.New("enter a duration, such as 2h")
	}
	primary := a.state.Nodes[a.g.Lease.Holder]
	a.Command, a.Confirm = a.Command+" --for "+text, primary.Name
	a.addEffect("Matriarch does not manage PostgreSQL on any member until you end the maintenance.")
	a.addEffect("If %s fails meanwhile, no other member takes over.", primary.Name)
	if err == nil {
		a.cmd, a.run = begin.MaintenanceSet, begin.Run
	}
	return err
}

// endMaintenance prepares the action that ends a group's maintenance mode. It returns an error if any server has
// changed its role (primary or standby) during the maintenance. In that case an operator may have to choose which
// server's data to keep, and only the command line offers that choice.
func (a *actionPlan) endMaintenance(ctx context.Context) error {
	a.setTitle("End maintenance"+a.label().Of()+"?", "End maintenance"+a.label().Of()+" now",
		"matriarch maintenance end"+a.label().Flag())
	a.addEffect("Matriarch manages PostgreSQL again, and %s stays the primary.", a.state.Name(a.g.Lease.Holder))
	end, err := a.runner.PlanMaintenanceEnd(ctx, a.state, a.g, ops.MaintenanceOptions{RequireUnchanged: true})
	if err == nil {
		a.cmd = end.MaintenanceSet
	}
	return err
}

func (a *actionPlan) restart(ctx context.Context) error {
	a.Title = "Restart a standby" + a.label().Of() + "?"
	a.Command = "matriarch restart" + a.label().Flag() + " --role standby"
	name := a.options.Get("node")
	for _, n := range a.state.Members(a.g.ID) {
		if name == "" && n.ID != a.g.Lease.Holder {
			name = n.Name
		}
	}
	n, err := a.chooseStandby("Standby", name)
	if err != nil {
		return err
	}
	a.Button = "Restart " + n.Name + " now"
	a.Command, a.Confirm = "matriarch restart --node "+n.Name, n.Name
	a.addEffect("PostgreSQL on %s shuts down cleanly and starts again. Its sessions are terminated.", n.Name)
	if set := a.g.Sync.Target(); set.Has(n.ID) && len(set.S) <= set.K {
		isNeeded := len(set.S) <= a.state.MinStandbys(a.g, a.g.Lease.Holder)
		a.addEffect("Commits need this standby, and wait %s.", either(isNeeded, "until it is back",
			"for up to "+fsm.FormatDuration(a.state.Cluster.Settings.DegradeAfter)))
	}
	restart, err := a.runner.PlanRestart(ctx, a.state, ops.RestartOptions{
		Groups: []fsm.GroupID{n.Group}, Node: n.ID, RequireHealthy: true, NoWait: true,
	})
	if err != nil {
		return err
	}
	st, err := a.runner.FetchStatus(ctx, n)
	if err != nil || st.Self == nil {
		return fmt.Errorf("node %s is not responding", n.Name)
	}
	a.run = restart.Run
	a.standbyRestart = &standbyRestart{node: n, at: a.runner.Now(), oldPostmaster: st.Self.Postmaster}
	return nil
}

func (a *actionPlan) stopRebalance(ctx context.Context) error {
	a.Title = "Stop the rebalance?"
	a.Button = "Stop the rebalance now"
	a.Command = "matriarch citus rebalance --stop"
	jobs, err := citusops.FetchActiveJobs(ctx, a.runner, citusops.MoveOptions{})
	for _, database := range slices.Sorted(maps.Keys(jobs)) {
		a.subject += fmt.Sprintf("%q %d ", database, jobs[database])
		a.addEffect("Job %d in %s is cancelled. Shards that have moved stay where they are.", jobs[database], database)
	}
	a.run = func(ctx context.Context) error {
		_, err := citusops.StopRebalance(ctx, a.runner, citusops.MoveOptions{})
		return err
	}
	return cmp.Or(err, either(len(a.Effects) == 0, errors.New("no rebalance is running"), nil))
}
