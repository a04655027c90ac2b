package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/rpc"
)

// actions are all that a click may do. Each fills a plan and changes nothing. None gives up a commit, ends a transaction by force, or takes
// more than the role operator.
var actions = map[string]func(*plan, context.Context) error{
	"switchover":        (*plan).switchover,
	"cancel":            (*plan).cancel,
	"pause":             (*plan).pause,
	"resume":            (*plan).resume,
	"maintenance-begin": (*plan).beginMaintenance,
	"maintenance-end":   (*plan).endMaintenance,
	"restart":           (*plan).restart,
	"rebalance-stop":    (*plan).stopRebalance,
}

// about names an action. Title and command have a place for the group.
func (a *plan) about(title, button, command string) {
	a.Title, a.Button, a.Command = fmt.Sprintf(title, a.g.ID), button, fmt.Sprintf(command, a.g.ID)
}

func (a *plan) effect(format string, args ...any) {
	a.Effects = append(a.Effects, fmt.Sprintf(format, args...))
}

// standby adds a choice of the group's standbys, and returns the chosen one; the zero node: none is chosen.
func (a *plan) standby(label string) (chosen fsm.Node, err error) {
	f := field{Name: "node", Label: label, Value: a.options.Get("node")}
	for _, n := range a.state.Members(a.g.ID) {
		if n.ID != a.g.Lease.Holder {
			f.Choices, chosen = append(f.Choices, n.Name), either(n.Name == f.Value, n, chosen)
		}
	}
	if len(f.Choices) == 0 {
		return chosen, fmt.Errorf("group %d has no standby", a.g.ID)
	}
	if a.Fields = append(a.Fields, f); f.Value != chosen.Name {
		return chosen, fmt.Errorf("the node is not a standby of group %d", a.g.ID)
	}
	return chosen, nil
}

func (a *plan) switchover(ctx context.Context) error {
	a.about("Switch group %d over?", "Switch over", "matriarch switchover --group %d")
	to, err := a.standby("New primary")
	if err != nil {
		return err
	}
	now, at := a.s.now(), a.options.Get("at")
	a.Fields = append(a.Fields, field{Name: "at", Label: "When (" + now.Local().Format("MST") + "; empty: now)", Type: "datetime-local", Value: at})
	op := fsm.Operation{ID: rand.Text(), Kind: fsm.Switchover, By: a.by, At: now.UTC().Truncate(time.Millisecond), Anyway: a.g.Paused}
	if at != "" {
		due, err := time.ParseInLocation("2006-01-02T15:04", at, time.Local)
		if err != nil || !due.After(now) {
			return errors.New("give a time in the future, as 2030-03-01T03:00")
		}
		op.Due = due.UTC()
		a.Command += " --at " + op.Due.Format(time.RFC3339)
		a.effect("It begins at %s, after the same checks.", stamp(due))
	}
	question := admin.SwitchQuestion{Group: a.g.ID, To: to.ID}
	if op.To, err = admin.WouldSwitch.Send(ctx, a, a.leader, question); err != nil {
		return err
	}
	from, to := a.state.Nodes[a.g.Lease.Holder], a.state.Nodes[op.To]
	a.options.Set("node", to.Name)
	a.Fields[0].Value, a.Confirm, a.Command = to.Name, from.Name, a.Command+" --candidate "+to.Name
	a.effect("%s (%s behind) becomes the primary, and %s its standby. No commit is lost.", to.Name, size(max(0, int64(from.Report.Replay)-int64(to.Report.Replay))), from.Name)
	wait := "usually for less than a second"
	for _, c := range view.ChangesOf(a.state, a.g.ID) {
		wait = either(c.Kind == fsm.Switchover && c.Timed, "last time for "+c.Gap(), wait)
	}
	a.effect("Clients wait, %s. Sessions on %s end.", wait, from.Name)
	a.warnOfUnloggedTables(ctx, from)
	if a.g.Backups.Run != nil {
		a.effect("The running backup ends, and Matriarch repeats it after a minute.")
	}
	a.cmd = fsm.OperationPut{Group: a.g.ID, Operation: op}
	return nil
}

func (a *plan) cancel(context.Context) error {
	op := cmp.Or(a.g.Planned, a.g.Op)
	if !op.Pausing() {
		return errors.New("no switchover or restart is planned or under way")
	}
	a.about("Cancel the "+string(op.Kind)+" of group %d?", "Cancel the "+string(op.Kind), "matriarch "+string(op.Kind)+" --group %d --cancel")
	a.effect("The %s that %s requested is dropped. The primary stays.", op.Kind, op.By)
	a.subject = op.ID
	a.cmd = fsm.OperationDrop{Group: a.g.ID, ID: op.ID, Reason: "cancelled by " + a.by, Cancel: true}
	return nil
}

func (a *plan) pause(context.Context) error {
	a.about("Pause automatic failover in group %d?", "Pause failover", "matriarch config set --group %d automatic_failover=false")
	a.effect("Clients notice nothing now. If the primary fails, the group takes no writes until it is back or a person acts.")
	a.Reason, a.cmd = true, fsm.GroupSet{Group: a.g.ID, Values: fsm.SettingValues{fsm.AutomaticFailover: "false"}, By: a.by}
	return either(a.g.Paused, errors.New("automatic failover is off already"), nil)
}

func (a *plan) resume(context.Context) error {
	a.about("Resume automatic failover in group %d?", "Resume failover", "matriarch config set --group %d automatic_failover=true")
	a.effect("%s", either(a.g.Held(), "If the primary fails, a standby takes over.", "The group has no primary: an election begins at once."))
	a.Reason, a.cmd = true, fsm.GroupSet{Group: a.g.ID, Values: fsm.SettingValues{fsm.AutomaticFailover: "true"}, By: a.by}
	return either(a.g.Paused, nil, errors.New("automatic failover is on already"))
}

// eachMember asks every member of the group now, and returns the first objection. self is nil for one that does not answer.
func (a *plan) eachMember(ctx context.Context, check func(n fsm.Node, self *view.Self) error) error {
	for _, n := range a.state.Members(a.g.ID) {
		ctx, cancel := context.WithTimeout(ctx, actLimit/4)
		st, err := a.s.statusOf(ctx, n)
		cancel()
		if err := check(n, either(err == nil, st.Self, nil)); err != nil {
			return err
		}
	}
	return nil
}

func (a *plan) beginMaintenance(ctx context.Context) error {
	a.about("Begin maintenance of group %d?", "Begin maintenance", "matriarch maintenance begin --group %d")
	text := cmp.Or(a.options.Get("for"), "4h")
	a.Fields = []field{{Name: "for", Label: "Alert if it lasts longer than", Type: "text", Value: text}}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return errors.New("give a duration, such as 2h")
	}
	primary := a.state.Nodes[a.g.Lease.Holder]
	a.Command, a.Confirm = a.Command+" --for "+text, primary.Name
	a.effect("Matriarch leaves PostgreSQL alone on all members until you end the maintenance.")
	a.effect("If %s fails meanwhile, no other member takes over.", primary.Name)
	a.cmd = fsm.MaintenanceSet{Group: a.g.ID, On: true, For: d, By: a.by}
	a.then = func(ctx context.Context) error {
		err := admin.Poll(ctx, admin.Often, func() (bool, error) {
			st, err := a.s.statusOf(ctx, primary)
			return err == nil && st.Self != nil && st.Self.Report.Free, nil
		})
		return either(err == nil, nil, fmt.Errorf("the maintenance has begun, but %s still manages its PostgreSQL; see 'matriarch explain %[1]s'", primary.Name))
	}
	return a.eachMember(ctx, func(n fsm.Node, self *view.Self) error {
		switch {
		case self == nil && n.ID == primary.ID:
			return fmt.Errorf("the agent of %s, the primary, does not answer: start it first", n.Name)
		case self != nil && self.Job.IsRebuilding():
			return fmt.Errorf("%s is %s: wait until that ends", n.Name, self.Job)
		}
		return nil
	})
}

// endMaintenance takes the plain case only. In any other a person may have to say whose data counts.
func (a *plan) endMaintenance(ctx context.Context) error {
	a.about("End maintenance of group %d?", "End maintenance", "matriarch maintenance end --group %d")
	a.effect("Matriarch manages PostgreSQL again, and %s stays the primary.", a.state.Name(a.g.Lease.Holder))
	a.cmd = fsm.MaintenanceSet{Group: a.g.ID, By: a.by}
	last, _ := a.g.LastGrant()
	return a.eachMember(ctx, func(n fsm.Node, self *view.Self) error {
		switch {
		case self == nil || !self.Postgres.Reachable:
			return fmt.Errorf("%s or its PostgreSQL does not answer: start it, or use the command", n.Name)
		case self.Postgres.InRecovery == (n.ID == a.g.Lease.Holder) || self.Report.Timeline > last.Timeline:
			return fmt.Errorf("the role of %s was changed by hand: use the command, which asks whose data to keep", n.Name)
		}
		return nil
	})
}

func (a *plan) restart(ctx context.Context) error {
	a.about("Restart a standby of group %d?", "Restart", "matriarch restart --group %d --role standby")
	n, err := a.standby("Standby")
	switch {
	case err != nil:
		return err
	case n.ID == "":
		return errors.New("choose a standby")
	case !a.g.Opened() || a.g.Op != nil || a.g.Maintenance != nil:
		return errors.New("the group has no primary, or other work is under way")
	}
	a.Command, a.Confirm = "matriarch restart --node "+n.Name, n.Name
	a.effect("PostgreSQL on %s shuts down cleanly and starts again. Its sessions end.", n.Name)
	if set := a.g.Sync.Target(); set.Has(n.ID) && len(set.S) <= set.K {
		a.effect("Commits need this standby, and wait %s.", either(a.g.Strict, "until it is back", "for up to "+a.state.Cluster.Settings.DegradeAfter.String()))
	}
	a.cmd = fsm.Asked{Node: n.ID, What: "restart of " + n.Name, By: a.by}
	a.then = func(ctx context.Context) error {
		_, err := admin.RestartStandby.Send(ctx, a, n, rpc.None{})
		return err
	}
	st, err := a.s.statusOf(ctx, n)
	switch {
	case err != nil || st.Self == nil || !st.Self.Postgres.Reachable:
		return fmt.Errorf("%s or its PostgreSQL does not answer", n.Name)
	case st.Self.Report.Conditions.Has(fsm.StartBlockers...):
		return fmt.Errorf("%s: %s", n.Name, view.Describe(st.Self.Report.Conditions.Find(fsm.StartBlockers...)))
	}
	return nil
}

func (a *plan) stopRebalance(ctx context.Context) error {
	a.Title, a.Button, a.Command = "Stop the rebalance?", "Stop the rebalance", "matriarch citus rebalance --stop"
	ask := func(ctx context.Context, call *admin.CitusCall) ([]admin.CitusAnswer, error) {
		out, err := call.Send(ctx, a, a.leader, admin.CitusRequest{})
		for _, x := range out {
			if x.Error != "" {
				err = errors.Join(err, fmt.Errorf("database %s: %s", x.Database, x.Error))
			}
		}
		return out, err
	}
	all, err := ask(ctx, admin.CitusProgress)
	for _, x := range all {
		if x.Progress != nil && x.Progress.Job != nil && x.Progress.Job.Active() {
			a.subject += fmt.Sprintf("%q %d ", x.Database, x.Progress.Job.ID)
			a.effect("Job %d in %s is cancelled. Shards that have moved stay where they are.", x.Progress.Job.ID, x.Database)
		}
	}
	a.cmd = fsm.Asked{What: "citus stop", By: a.by}
	a.then = func(ctx context.Context) error {
		_, err := ask(ctx, admin.CitusStop)
		return err
	}
	return cmp.Or(err, either(len(a.Effects) == 0, errors.New("no rebalance is running"), nil))
}
