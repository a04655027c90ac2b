package operate

import (
	"cmp"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
)

func maintenanceCommand(f *cmdutil.Factory) *cli.Command {
	wait := cmdutil.DurationFlag("wait", "how long to wait for the group's nodes", 30*time.Second)
	return &cli.Command{
		Name: "maintenance", Usage: "work on PostgreSQL by hand while Matriarch leaves it alone",
		Description: "Between begin and end PostgreSQL may be stopped, started and restarted by hand, agents " +
			"restarted and upgraded, and the majority lost: Matriarch stops, starts, promotes and\n" +
			"clones nothing in the group, and no other node becomes primary. To keep only the primary where it is, " +
			"and everything else managed: matriarch config set --group N automatic_failover=false\n" +
			"Example:\n   matriarch maintenance begin --group 1 --for 2h\n   matriarch maintenance end --group 1",
		Subcommands: []*cli.Command{
			{
				Name: "begin", Usage: "leave the PostgreSQL servers of a group alone",
				Description: "Returns when the primary's node has stopped managing its PostgreSQL.\nExample:\n" +
					"   matriarch maintenance begin --group 1 --for 2h",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("the group"), wait,
					cmdutil.DurationFlag("for",
						"after this `TIME` an alert reports the maintenance as "+
							"overdue; it ends by 'maintenance end' only", 4*time.Hour),
				},
				Action: groupAction(f, beginMaintenance),
			},
			{
				Name: "end", Usage: "manage the PostgreSQL servers of a group again",
				Description: "Shows each server's role first. A running primary stays primary; stopped servers are " +
					"started.\nExample:\n   matriarch maintenance end --group 1\n" +
					"   matriarch maintenance end --group 1 --primary work1-2",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("the group"), wait,
					cmdutil.BoolFlag("accept-data-loss",
						"also if another server has, or may have, commits that the next primary does not have"),
					cmdutil.StringFlag("primary",
						"the `NODE` whose data to keep, if another server was "+
							"promoted by hand or the primary's host is lost"),
				},
				Action: groupAction(f, endMaintenance),
			},
			{
				Name: "status", Usage: "show the groups under maintenance, and what runs there",
				Description: "Example:\n   matriarch maintenance status",
				Action:      f.ClusterAction(showMaintenance),
			},
		},
	}
}

func beginMaintenance(c *cli.Context, f *cmdutil.Factory, st view.Status, g fsm.Group) error {
	o := ops.MaintenanceOptions{For: c.Duration("for"), Timeout: c.Duration("wait")}
	plan, err := f.Ops.PlanMaintenanceBegin(c.Context, st.State, g, o)
	if err != nil {
		return err
	}
	question := fmt.Sprintf("Group %d: Matriarch leaves PostgreSQL alone until "+
		"'matriarch maintenance end --group %[1]d'. If %s fails meanwhile, no other node takes over.",
		g.ID, cmp.Or(plan.Holder.Name, "the primary"))
	if err = f.ConfirmSubmit(c.Context, question, plan.MaintenanceSet); err == nil {
		err = plan.Run(f.CancelOnInterrupt(c.Context))
	}
	if err != nil {
		return err
	}
	return f.Done("group %d is under maintenance: PostgreSQL on %s and its standbys is left alone; "+
		"end it with 'matriarch maintenance end --group %[1]d'", g.ID, plan.Holder.Name)
}

func endMaintenance(c *cli.Context, f *cmdutil.Factory, st view.Status, g fsm.Group) error {
	primary, err := cmdutil.FindOptionalServer(st.State, c.String("primary"))
	if err != nil {
		return err
	}
	o := ops.MaintenanceOptions{
		Primary: primary, AcceptLoss: c.Bool("accept-data-loss"), Timeout: c.Duration("wait"), Recheck: !f.AssumeYes,
	}
	plan, err := f.Ops.PlanMaintenanceEnd(c.Context, st.State, g, o)
	if err != nil {
		return err
	}
	if plan.Primary != "" {
		f.WarnOfUnloggedTables(c.Context, st, g.ID)
	}
	if err = f.ConfirmSubmit(c.Context, endQuestion(plan), plan.MaintenanceSet); err == nil {
		err = plan.Run(f.CancelOnInterrupt(c.Context))
	}
	if err != nil {
		return err
	}
	return f.Done("the maintenance of group %d is over: %s is its primary", g.ID, plan.Holder.Name)
}

func endQuestion(plan *ops.MaintenancePlan) string {
	text := fmt.Sprintf("Group %d:\n%s\n%s is the primary from now on.", plan.Group, plan.Servers, plan.Holder.Name)
	if plan.Primary == "" {
		return text + " Servers that are stopped are started."
	}
	for _, s := range plan.Servers {
		if s.Primary && s.State == ops.ServerUnreachable {
			text += fmt.Sprintf(" %s does not answer: make sure that its PostgreSQL is stopped.", s.Node)
		}
	}
	return text + " Writes that exist only on the other servers are set aside there."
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
			views = append(views, maintenanceView{id, wording.Author(m.By), m.At, m.Until, m.Ending, servers})
		}
	}
	return f.Print(views, func(w tty.Stream) {
		if len(views) == 0 {
			fmt.Fprintln(w, "no group is under maintenance")
		}
		for _, m := range views {
			w.Linef("group %d is under maintenance since %s, begun by %s, until %s\n%s",
				m.Group, render.Time(m.Since), m.By, render.Time(m.Until), m.Servers)
		}
	})
}
