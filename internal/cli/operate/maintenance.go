package operate

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func maintenanceCommand(f *cmdutil.Factory) *cli.Command {
	wait := cmdutil.DurationFlag("wait", "how long to wait for the nodes", 30*time.Second)
	return &cli.Command{
		Name: "maintenance", Usage: "start or end maintenance mode, in which Matriarch does not manage PostgreSQL",
		Description: "In maintenance mode, Matriarch does not stop, start, promote or clone any server, and there is " +
			"no failover. You may stop and start PostgreSQL manually, restart and upgrade agents, and lose the Raft " +
			"majority.\nTo disable only failover, run: matriarch config set automatic_failover=false\nExample:\n   " +
			"matriarch maintenance begin --for 2h\n   matriarch maintenance end",
		Subcommands: []*cli.Command{
			{
				Name: "begin", Usage: "start maintenance mode: stop managing the PostgreSQL servers",
				Description: "Returns when the primary's node has stopped managing its PostgreSQL.\nExample:\n" +
					"   matriarch maintenance begin --for 2h",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("with Citus, the group `G`"), wait,
					cmdutil.DurationFlag("for",
						"raise an alert if maintenance mode lasts longer than this `TIME`; only 'maintenance end' "+
							"ends it", 4*time.Hour),
				},
				Action: f.ProcedureAction(beginMaintenance),
			},
			{
				Name: "end", Usage: "end maintenance mode: manage the PostgreSQL servers again",
				Description: "Shows each server's role first. A running primary stays primary, and stopped servers " +
					"are started. If the primary is stopped, a standby may be promoted in its place: to prevent " +
					"that, start the primary first.\nExample:\n   matriarch maintenance end\n   matriarch " +
					"maintenance end --primary db2",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("with Citus, the group `G`"), wait,
					cmdutil.BoolFlag("accept-data-loss",
						"continue even if another server may have commits that the next primary does not have"),
					cmdutil.StringFlag("primary",
						"the `NODE` whose data to keep, if another server was promoted manually or the primary's "+
							"host is lost"),
				},
				Action: f.ProcedureAction(endMaintenance),
			},
			{
				Name: "status", Usage: "show whether maintenance mode is on, and which servers are running",
				Description: "Example:\n   matriarch maintenance status",
				Action:      f.ClusterAction(showMaintenance),
			},
		},
	}
}

func beginMaintenance(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	o := ops.MaintenanceOptions{For: c.Duration("for"), Timeout: c.Duration("wait")}
	g, err := cmdutil.FindGroup(c, st)
	if err != nil {
		return errlist.Join(err, o.ValidateBegin())
	}
	plan, err := f.Ops.PlanMaintenanceBegin(c.Context, st.State, g, o)
	if err != nil {
		return err
	}
	question := fmt.Sprintf("%sMatriarch will not manage PostgreSQL until you run 'matriarch maintenance end%s'. If "+
		"%s fails in that time, there is no failover.", st.State.Label(g.ID).TitlePrefix(), st.State.Label(g.ID).Flag(),
		cmp.Or(plan.Holder.Name, "the primary"))
	done := fmt.Sprintf("%s is in maintenance mode: PostgreSQL on %s and its standbys is not managed until you run "+
		"'matriarch maintenance end%s'", st.State.Label(g.ID), plan.Holder.Name, st.State.Label(g.ID).Flag())
	if m := g.Maintenance; m != nil && !m.Ending {
		change := fmt.Sprintf("from %s to %s from now", render.Time(m.Until), fsm.FormatDuration(o.For))
		question = fmt.Sprintf("%s is already in maintenance mode, started by %s. Its expected end moves %s.",
			st.State.Label(g.ID).Title(), m.By.String(), change)
		done = fmt.Sprintf("%s was already in maintenance mode, started by %s: its expected end has moved %s",
			st.State.Label(g.ID), m.By.String(), change)
	}
	err = f.ConfirmChange(c.Context, question, plan.MaintenanceSet)
	if err == nil {
		err = plan.Run(f.CancelOnInterrupt(c.Context))
	}
	if err != nil {
		return err
	}
	return f.Done("%s", done)
}

func endMaintenance(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	g, groupErr := cmdutil.FindGroup(c, st)
	primary, nodeErr := cmdutil.FindOptionalServer(st.State, c.String("primary"))
	if err := errlist.Join(groupErr, nodeErr); err != nil {
		if groupErr == nil {
			err = ops.WithRefusals(err, st.State, fsm.MaintenanceSet{Group: g.ID})
		}
		return err
	}
	o := ops.MaintenanceOptions{
		Primary: primary, AcceptLoss: c.Bool("accept-data-loss"), Timeout: c.Duration("wait"),
		InspectAgain: !f.AssumeYes, // The servers may change while the prompt waits. With --yes there is no prompt.
	}
	plan, err := f.Ops.PlanMaintenanceEnd(c.Context, st.State, g, o)
	if err != nil {
		return err
	}
	if plan.Primary != "" {
		f.WarnOfUnloggedTables(c.Context, st, g.ID)
	}
	question := endQuestion(st.State.Label(g.ID), plan)
	if f.DryRun && !plan.AcceptLoss {
		isChecked, err := plan.CheckDataLoss(c.Context, f.Client.Self().NodeID)
		if err != nil {
			return err
		}
		if !isChecked {
			question += "\nNot checked: whether commits would be lost. A dry run can check this only on a database " +
				"node, and only if the next primary reports its WAL position."
		}
	}
	err = f.ConfirmChange(c.Context, question, plan.MaintenanceSet)
	if err == nil {
		err = plan.Run(f.CancelOnInterrupt(c.Context))
	}
	if err != nil {
		return err
	}
	return f.Done("maintenance mode%s has ended: %s is the primary",
		st.State.Label(g.ID).Of(), plan.Holder.Name)
}

func endQuestion(group fsm.GroupLabel, plan *ops.MaintenancePlan) string {
	isStoppedPrimary := func(s ops.Server) bool { return s.Primary && s.State == ops.ServerStopped }
	if plan.Primary == "" && slices.ContainsFunc(plan.Servers, isStoppedPrimary) {
		return fmt.Sprintf("Servers%s:\n%s\nPostgreSQL is stopped on the primary %s, so a standby may be promoted in "+
			"its place. To keep %s as the primary, start it first. Stopped servers will be started.", group.Of(),
			plan.Servers, plan.Holder.Name, plan.Holder.Name)
	}
	text := fmt.Sprintf("Servers%s:\n%s\n%s will be the primary.", group.Of(), plan.Servers, plan.Holder.Name)
	if plan.Primary == "" {
		return text + " Stopped servers will be started."
	}
	for _, s := range plan.Servers {
		if s.Primary && s.State == ops.ServerUnreachable {
			text += fmt.Sprintf(" %s is unreachable: make sure that its PostgreSQL is stopped.", s.Node)
		}
	}
	return text + " Writes that exist only on the other servers will be removed from the database, and set aside in " +
		"a directory on those hosts."
}

// maintenanceView describes a group that is under maintenance.
type maintenanceView struct {
	Group   fsm.GroupID `json:"group"`
	By      string      `json:"by"`
	Since   time.Time   `json:"since"`
	Until   time.Time   `json:"until"`
	Ending  bool        `json:"ending,omitempty"`
	Servers ops.Servers `json:"servers"`
}

func showMaintenance(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	views := []maintenanceView{}
	for _, id := range st.State.GroupIDs() {
		if g := st.State.Groups[id]; g.Maintenance != nil {
			m, servers := g.Maintenance, f.Ops.InspectServers(c.Context, st.State, g)
			views = append(views, maintenanceView{id, m.By.String(), m.At, m.Until, m.Ending, servers})
		}
	}
	return f.Print(views, func(w tty.Stream) {
		if len(views) == 0 {
			fmt.Fprintln(w, "maintenance mode is off")
		}
		for _, m := range views {
			w.Linef("%s is in maintenance mode since %s, started by %s, expected to end by %s\n%s",
				st.State.Label(m.Group).String(), render.Time(m.Since), m.By, render.Time(m.Until), m.Servers)
		}
	})
}
