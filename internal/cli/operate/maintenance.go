package operate

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func maintenanceVerb(f *cmdutil.Factory) *cli.Command {
	wait := &cli.DurationFlag{Name: "wait", Usage: "how long to wait for the group's nodes", Value: 30 * time.Second}
	return &cli.Command{
		Name: "maintenance", Usage: "work on PostgreSQL by hand while Matriarch leaves it alone", Category: "Change",
		Description: "Between begin and end PostgreSQL may be stopped, started and restarted by hand, agents restarted and upgraded, and the majority lost: Matriarch stops, starts, promotes and\n" +
			"clones nothing in the group, and no other node becomes primary. To keep only the primary where it is, and everything else managed: matriarch config set --group N automatic_failover=false\n" +
			"Example:\n   matriarch maintenance begin --group 1 --for 2h\n   matriarch maintenance end --group 1",
		Subcommands: []*cli.Command{
			{
				Name: "begin", Usage: "leave the PostgreSQL servers of a group alone",
				Description: "Returns when the primary's node has stopped managing its PostgreSQL.\nExample:\n   matriarch maintenance begin --group 1 --for 2h",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("the group"), wait, cmdutil.YesFlag(),
					&cli.DurationFlag{Name: "for", Usage: "after this `TIME` an alert reports the maintenance as overdue; it ends by 'maintenance end' only", Value: 4 * time.Hour},
				},
				Action: func(c *cli.Context) error {
					cl, err := f.Client()
					if err != nil {
						return err
					}
					return beginMaintenance(c, f, cl)
				},
			},
			{
				Name: "end", Usage: "manage the PostgreSQL servers of a group again",
				Description: "Shows each server's role first. A running primary stays primary; stopped servers are started.\nExample:\n   matriarch maintenance end --group 1\n   matriarch maintenance end --group 1 --primary work1-2",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("the group"), wait, cmdutil.YesFlag(),
					&cli.BoolFlag{
						Name:  "accept-data-loss",
						Usage: "also if another server has, or may have, commits that the next primary does not have",
					},
					&cli.StringFlag{Name: "primary", Usage: "the `NODE` whose data to keep, if another server was promoted by hand or the primary's host is lost"},
				},
				Action: func(c *cli.Context) error {
					cl, err := f.Client()
					if err != nil {
						return err
					}
					return endMaintenance(c, f, cl)
				},
			},
			{
				Name: "status", Usage: "show the groups under maintenance, and what runs there",
				Description: "Example:\n   matriarch maintenance status",
				Action: func(c *cli.Context) error {
					cl, st, err := f.Cluster(c.Context)
					if err != nil {
						return err
					}
					return maintenanceStatus(c.Context, f, cl, st)
				},
			},
		},
	}
}

func beginMaintenance(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) error {
	if c.Duration("for") <= 0 {
		return cmdutil.Usagef("--for %s: a time from now, such as 2h", c.Duration("for"))
	}
	st, g, err := groupOf(c, f, cl)
	if err != nil {
		return err
	}
	primary := st.State.Nodes[g.Lease.Holder]
	for _, w := range atWork(c.Context, cl, st.State, g) {
		switch {
		case w.Primary && (w.State == noAnswer || w.State == unwatched):
			return fmt.Errorf("maintenance begin: the agent of %s, the primary, does not answer: nothing was changed; start it first, or the primary stops and no other takes over", w.Node)
		case w.job != "":
			return fmt.Errorf("maintenance begin: %s: %s is under way: nothing was changed; wait for its end", w.Node, w.job)
		}
	}
	question := fmt.Sprintf("Group %d: Matriarch leaves PostgreSQL alone until 'matriarch maintenance end --group %d'. If %s fails meanwhile, no other node takes over.", g.ID, g.ID, nameOr(st.State, g.Lease.Holder, "the primary"))
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if err := f.Submit(c.Context, cl, fsm.MaintenanceSet{Group: g.ID, On: true, For: c.Duration("for"), By: cmdutil.Operator()}); err != nil {
		return err
	}
	err = await(c, func(ctx context.Context) (bool, error) {
		now, err := cl.StatusOf(ctx, primary)
		return err == nil && now.Self != nil && now.Self.Report.Free, nil
	})
	if err != nil {
		return fmt.Errorf("maintenance begin: %s, the primary, still stops PostgreSQL when its lease ends, although the maintenance has begun: 'matriarch maintenance end --group %d' takes it back; see 'matriarch explain %s'", primary.Name, g.ID, primary.Name)
	}
	return f.Done("group %d is under maintenance: PostgreSQL on %s and its standbys is left alone; end it with 'matriarch maintenance end --group %d'", g.ID, primary.Name, g.ID)
}

// await polls until ok, for as long as --wait says.
func await(c *cli.Context, ok func(context.Context) (bool, error)) error {
	defer cmdutil.CatchInterrupt(c)()
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("wait"))
	defer cancel()
	return admin.Poll(ctx, admin.Often, func() (bool, error) { return ok(ctx) })
}

func endMaintenance(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) error {
	st, g, err := groupOf(c, f, cl)
	if err != nil {
		return err
	}
	if g.Maintenance == nil {
		return fmt.Errorf("maintenance end: group %d is not under maintenance: nothing was changed", g.ID)
	}
	servers := atWork(c.Context, cl, st.State, g)
	to, err := nextPrimary(c, st.State, g, servers)
	if err != nil {
		return err
	}
	if to.ID != g.Lease.Holder {
		cmdutil.WarnOfUnloggedTables(c.Context, f, cl, st, g.ID)
	}
	if err := f.Confirm("yes", endQuestion(g, servers, to)); err != nil {
		return err
	}
	if !f.AssumeYes { // the answer may have taken a while, and others work on the servers
		if _, err := nextPrimary(c, st.State, g, atWork(c.Context, cl, st.State, g)); err != nil {
			return err
		}
	}
	end := fsm.MaintenanceSet{Group: g.ID, By: cmdutil.Operator(), AcceptLoss: c.Bool("accept-data-loss")}
	if to.ID != g.Lease.Holder {
		end.Primary = to.ID
	}
	if err := f.Submit(c.Context, cl, end); err != nil {
		return err
	}
	why := "its state is not known"
	err = await(c, func(ctx context.Context) (bool, error) {
		now, err := cl.Cluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // nodes may be silent in between
		}
		if n, open := now.State.Primary(g.ID); open { // which is another one where all were stopped, and it started first
			to = n
		}
		own, err := cl.StatusOf(ctx, to)
		if err != nil || own.Self == nil || own.State.Groups[g.ID].Maintenance != nil {
			return false, nil //nolint:nilerr // as well
		}
		why = own.Self.Reason
		ok, _ := own.Writable()
		return ok, nil
	})
	if err != nil {
		return fmt.Errorf("maintenance end: asked for, but group %d has no open primary yet: %s: %s", g.ID, to.Name, why)
	}
	return f.Done("the maintenance of group %d is over: %s is its primary", g.ID, to.Name)
}

// atWorkServer is what runs on a node while people work there.
type atWorkServer struct {
	Node     string       `json:"node"`
	Primary  bool         `json:"primary"` // it holds the group's lease
	State    string       `json:"state"`   // writable, standby, stopped or no answer
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      fsm.LSN      `json:"lsn,omitempty"`
	node     fsm.Node
	job      fsm.NodeState // a copy of its data that is being made
}

const (
	takesWrites = "writable"
	noAnswer    = "no answer"
	unwatched   = "no answer from its agent, PostgreSQL's port is open"
)

// atWork asks every member of the group.
func atWork(ctx context.Context, cl cmdutil.Client, s *fsm.State, g fsm.Group) []atWorkServer {
	var out []atWorkServer
	for _, n := range s.Members(g.ID) {
		w := atWorkServer{Node: n.Name, Primary: n.ID == g.Lease.Holder, State: noAnswer, node: n}
		st, err := cl.StatusOf(ctx, n)
		if err != nil && portOpen(ctx, n.Postgres) {
			w.State = unwatched
		}
		if err == nil && st.Self != nil {
			pg := st.Self.Postgres
			if st.Self.Job.IsRebuilding() {
				w.job = st.Self.Job
			}
			w.State, w.Timeline, w.LSN = "stopped", st.Self.Report.Timeline, st.Self.Report.Replay
			switch {
			case pg.Reachable && pg.InRecovery:
				w.State = "standby"
			case pg.Reachable:
				w.State = takesWrites
			}
		}
		out = append(out, w)
	}
	return out
}

// portOpen reports whether something listens: a server may take writes that no agent tells of.
func portOpen(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}

func (w atWorkServer) text() string {
	text := fmt.Sprintf("%s: %s", w.Node, w.State)
	if w.Timeline != 0 {
		text += fmt.Sprintf(", timeline %d at %s", w.Timeline, w.LSN)
	}
	if w.Primary {
		text += " (the primary before)"
	}
	return text
}

func serversText(servers []atWorkServer) string {
	var lines []string
	for _, w := range servers {
		lines = append(lines, "  "+w.text())
	}
	return strings.Join(lines, "\n")
}

// nextPrimary decides by what runs, and refuses what a person has to decide.
func nextPrimary(c *cli.Context, s *fsm.State, g fsm.Group, servers []atWorkServer) (fsm.Node, error) {
	to := s.Nodes[g.Lease.Holder]
	if name := c.String("primary"); name != "" {
		n, err := cmdutil.FindNode(s, name)
		if err != nil {
			return n, err
		}
		if n.Group != g.ID {
			return n, fmt.Errorf("maintenance end: %s belongs to group %d: nothing was changed", n.Name, n.Group)
		}
		to = n
	}
	if why := objection(servers, to, c.String("primary") != ""); why != "" {
		return to, fmt.Errorf("maintenance end: nothing was changed: %s:\n%s", why, serversText(servers))
	}
	return to, nil
}

// objection says why a server must not be the primary when the maintenance ends; empty: it may. named: a person has chosen it.
// The node that receives the request compares the members' commits, see decide.CheckMaintenanceEnd.
func objection(servers []atWorkServer, to fsm.Node, named bool) string {
	chosen := servers[slices.IndexFunc(servers, func(w atWorkServer) bool { return w.node.ID == to.ID })]
	if chosen.State == noAnswer || chosen.State == unwatched {
		return fmt.Sprintf("the agent of %s, the primary, does not answer. Start it; if the host is lost, name the node whose data counts with --primary", to.Name)
	}
	for _, w := range servers {
		switch {
		case w.node.ID == to.ID:
		case w.State == takesWrites && !named:
			return fmt.Sprintf("%s was made writable by hand. Name the node whose data to keep with --primary; what the others wrote since is set aside there", w.Node)
		case w.Primary && w.State == takesWrites:
			return fmt.Sprintf("%s still takes writes. Stop its PostgreSQL first", w.Node)
		case w.Primary && w.State == unwatched:
			return fmt.Sprintf("PostgreSQL of %s runs, and Matriarch cannot stop it, as its agent does not answer. Stop it first, or it takes writes beside %s", w.Node, to.Name)
		}
	}
	return ""
}

func endQuestion(g fsm.Group, servers []atWorkServer, to fsm.Node) string {
	text := fmt.Sprintf("Group %d:\n%s\n%s is the primary from now on.", g.ID, serversText(servers), to.Name)
	if g.Lease.Holder == to.ID {
		return text + " Servers that are stopped are started."
	}
	for _, w := range servers {
		if w.Primary && w.State == noAnswer {
			text += fmt.Sprintf(" %s does not answer: make sure that its PostgreSQL is stopped.", w.Node)
		}
	}
	return text + " Writes that exist only on the other servers are set aside there."
}

// maintenanceView is a group under maintenance.
type maintenanceView struct {
	Group   fsm.GroupID    `json:"group"`
	By      string         `json:"by"`
	Since   time.Time      `json:"since"`
	Until   time.Time      `json:"until"`
	Ending  bool           `json:"ending,omitempty"`
	Servers []atWorkServer `json:"servers"`
}

func maintenanceStatus(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, st view.Status) error {
	out := []maintenanceView{}
	for _, id := range st.State.GroupIDs() {
		if g := st.State.Groups[id]; g.Maintenance != nil {
			m := g.Maintenance
			out = append(out, maintenanceView{id, m.By, m.At, m.Until, m.Ending, atWork(ctx, cl, st.State, g)})
		}
	}
	return f.Print(out, func(w io.Writer) {
		if len(out) == 0 {
			fmt.Fprintln(w, "no group is under maintenance")
		}
		for _, m := range out {
			tty.Of(w).Linef("group %d is under maintenance since %s, begun by %s, until %s\n%s", m.Group, render.Time(m.Since), m.By, render.Time(m.Until), serversText(m.Servers))
		}
	})
}
