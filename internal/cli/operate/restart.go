package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

func restartVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "restart", Usage: "restart PostgreSQL; sessions on a restarted server end", Category: "Change",
		Description: "Standbys restart one by one, each only after the one before streams again; then the primary, while clients wait as in a switchover.\n" +
			"Example:\n   matriarch restart --group 1\n   matriarch restart --group 1 --node work1-2\n   matriarch restart --all --pending\n   matriarch restart --group 1 --role primary --at 03:00",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("the group"),
			&cli.StringFlag{Name: "node", Usage: "only this `NODE`"},
			&cli.BoolFlag{Name: "all", Usage: "the whole cluster, standbys first"},
			&cli.BoolFlag{Name: "pending", Usage: "only where a setting waits for a restart"},
			&cli.StringFlag{Name: "role", Usage: "only servers that are `primary` or standby"},
			&cli.StringFlag{Name: "older-than", Usage: "only servers that run a `VERSION` of PostgreSQL before this one, as after an upgrade of its package"},
			&cli.StringFlag{Name: "at", Usage: "restart the primary at this `TIME`, as 2026-03-01T03:00:00Z or 03:00 (today or tomorrow, local time)"},
			&cli.BoolFlag{Name: "cancel", Usage: "drop a restart that is planned"},
			&cli.BoolFlag{Name: "force", Usage: "end blocking transactions, and continue although another server did not start"},
			&cli.DurationFlag{Name: "wait", Usage: "how long one server may take", Value: 3 * time.Minute},
			cmdutil.YesFlag(),
		},
		Before: func(c *cli.Context) error {
			if c.NArg() == 1 {
				return cmdutil.Usagef("to restart one node use --node %s", c.Args().First())
			}
			return nil
		},
		Action: func(c *cli.Context) error {
			switch {
			case c.Bool("all") && (c.IsSet("group") || c.IsSet("node")):
				return cmdutil.Usagef("--all means every group: leave --group and --node out")
			}
			cl, err := f.Client()
			if err != nil {
				return err
			}
			return restart(c, f, cl)
		},
	}
}

func restart(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) error {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	if !c.Bool("all") && !c.IsSet("node") {
		if err := cmdutil.DefaultGroup(c, st); err != nil {
			return err
		}
	}
	if c.Bool("cancel") {
		_, g, err := groupOf(c, f, cl)
		if err != nil {
			return err
		}
		return cancelOperation(c.Context, f, cl, g)
	}
	cmdutil.RefreshReports(c.Context, cl, st.State)
	standbys, primaries, after, err := toRestart(c, st)
	if err != nil {
		return err
	}
	due, err := dueTime(f, c.String("at"), f.Now())
	if err != nil {
		return err
	}
	if len(standbys)+len(after) > 0 && !due.IsZero() {
		return cmdutil.Usagef("--at is for primaries, whose clients wait: restart the standbys now (--role standby), and then --role primary --at %s", c.String("at"))
	}
	if len(standbys)+len(primaries) == 0 {
		return f.Done("nothing to restart")
	}
	if err := errors.Join(unattended(st.State, slices.Concat(standbys, primaries, after)), restartable(st.State, standbys, c.IsSet("node"))); err != nil {
		return err
	}
	err = replaceable(st.State, primaries)
	if !c.IsSet("node") {
		err = errors.Join(err, untried(st.State, slices.Concat(standbys, primaries, after)))
	}
	if err != nil && !c.Bool("force") {
		return err
	}
	names, err := agreeToRestart(c, f, st.State, due, slices.Concat(standbys, primaries, after))
	if err != nil {
		return err
	}
	defer cmdutil.CatchInterrupt(c)()
	if err := restartStandbys(c, f, cl, standbys, names); err != nil {
		return err
	}
	for _, n := range primaries {
		if err := restartPrimary(c, f, cl, st.State.Groups[n.Group], n, due); err != nil {
			return err
		}
	}
	for _, n := range after {
		if err := restartAfter(c, f, cl, n, names); err != nil {
			return err
		}
	}
	return nil
}

func restartPrimary(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, g fsm.Group, n fsm.Node, due time.Time) error {
	op := fsm.Operation{ID: uuid.NewString(), Kind: fsm.Restart, Force: c.Bool("force"), Due: due, By: cmdutil.Operator(), At: f.Now().UTC().Truncate(time.Millisecond)}
	if err := operate(c, f, cl, g, op); err != nil || !due.IsZero() {
		return err
	}
	st, err := cl.StatusOf(c.Context, n)
	if err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	return cmdutil.CheckRestartedSettings(n, st)
}

func restartStandbys(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, nodes []fsm.Node, all []string) error {
	for _, n := range nodes {
		if err := cmdutil.RestartStandby(c, f, cl, n); err != nil {
			return fmt.Errorf("%w; the restart stopped at this server; the order was: %s", err, strings.Join(all, ", "))
		}
	}
	return nil
}

// agreeToRestart names the servers, if all of them would start again and nobody objects.
func agreeToRestart(c *cli.Context, f *cmdutil.Factory, s *fsm.State, due time.Time, nodes []fsm.Node) (names []string, err error) {
	when, clients := "", "Sessions on a standby end. Commits wait while no other synchronous standby runs."
	if !due.IsZero() {
		when = ", at " + render.Time(due)
	}
	for _, n := range nodes {
		if g := s.Groups[n.Group]; g.Lease.Holder == n.ID {
			clients = pauseText(s, g, fsm.Restart, c.Bool("force"))
		}
		names = append(names, n.Name)
		if n.Report.Conditions.Has(fsm.StartBlockers...) {
			return nil, fmt.Errorf("restart: %s: %s; nothing was restarted", n.Name, view.Describe(n.Report.Conditions.Find(fsm.StartBlockers...)))
		}
	}
	return names, f.Confirm("yes", fmt.Sprintf("PostgreSQL restarts on %s%s.\n%s", strings.Join(names, ", then "), when, clients))
}

// unattended refuses to restart servers that are left to people.
func unattended(s *fsm.State, nodes []fsm.Node) error {
	for _, n := range nodes {
		if s.Groups[n.Group].Maintenance != nil {
			return fmt.Errorf("restart: group %d is under maintenance, and Matriarch leaves its servers alone: nothing was restarted; restart %s by hand, or first 'matriarch maintenance end --group %d'", n.Group, n.Name, n.Group)
		}
	}
	return nil
}

// restartable refuses what would stop halfway, before the first server restarts.
func restartable(s *fsm.State, standbys []fsm.Node, one bool) error {
	for _, n := range standbys {
		if g := s.Groups[n.Group]; !one && !g.Opened() {
			return fmt.Errorf("restart: group %d has no primary that its standbys could follow afterwards: nothing was restarted; see 'matriarch explain --group %d', or name a standby with --node", g.ID, g.ID)
		}
	}
	return nil
}

// replaceable refuses to stop the last server that runs where others do not start: it may not either.
func replaceable(s *fsm.State, primaries []fsm.Node) error {
	for _, p := range primaries {
		others := slices.DeleteFunc(s.Members(p.Group), func(n fsm.Node) bool { return n.ID == p.ID })
		i := slices.IndexFunc(others, func(n fsm.Node) bool { return n.Report.Conditions.Has(fsm.StartFails) })
		if i < 0 || slices.ContainsFunc(others, func(n fsm.Node) bool { return n.Report.State == fsm.StateStreaming }) {
			continue
		}
		return fmt.Errorf("restart: no other server of group %d streams from %s, and %s does not start (%s): nothing was restarted; correct its settings first, or use --force",
			p.Group, p.Name, others[i].Name, failure(others[i].Report))
	}
	return nil
}

// untried refuses to restart the others of a group with what one of its servers did not start with.
func untried(s *fsm.State, nodes []fsm.Node) error {
	for _, n := range nodes {
		for _, m := range s.Members(n.Group) {
			if m.Report.Conditions.Has(fsm.SettingsReverted) {
				return fmt.Errorf("restart: %s: %s; nothing was restarted, --force does it anyway", m.Name, view.Describe(m.Report.Conditions.Find(fsm.SettingsReverted)))
			}
		}
	}
	return nil
}

// failure is why a server does not start.
func failure(r fsm.Report) string { return cmp.Or(view.DescribeFailure(r), "its log has the reason") }

// toRestart lists the nodes asked for, in the order in which they restart: the standbys of a primary whose limits are lowered come after it, as
// they must have what its log was written with.
func toRestart(c *cli.Context, st view.Status) (standbys, primaries, after []fsm.Node, err error) {
	s, only := st.State, fsm.NodeID("")
	if name := c.String("node"); name != "" {
		n, err := cmdutil.FindServer(s, name)
		if err != nil {
			return nil, nil, nil, err
		}
		if c.IsSet("group") && n.Group != fsm.GroupID(c.Int("group")) {
			return nil, nil, nil, fmt.Errorf("restart: %s belongs to group %d", n.Name, n.Group)
		}
		only = n.ID
	}
	if _, ok := s.Groups[fsm.GroupID(c.Int("group"))]; c.IsSet("group") && !ok {
		return nil, nil, nil, fmt.Errorf("restart: there is no group %d: %s", c.Int("group"), render.GroupNames(view.NewCluster(st)))
	}
	wanted, err := restartFilter(c)
	if err != nil {
		return nil, nil, nil, err
	}
	for _, id := range s.GroupIDs() {
		lowers := only == "" && s.Nodes[s.Groups[id].Lease.Holder].Report.LowersLimits
		for _, n := range s.Members(id) {
			switch {
			case only != "" && n.ID != only || c.IsSet("group") && int(id) != c.Int("group") || n.Postgres == "":
			case c.Bool("pending") && !n.Report.Pending && !lowers, !wanted(n, s.Groups[id].Lease.Holder == n.ID):
			case s.Groups[id].Lease.Holder == n.ID:
				primaries = append(primaries, n)
			case lowers:
				after = append(after, n)
			default:
				standbys = append(standbys, n)
			}
		}
	}
	return standbys, primaries, after, nil
}

// restartFilter is what --role and --older-than leave.
func restartFilter(c *cli.Context) (func(n fsm.Node, primary bool) bool, error) {
	role, before := c.String("role"), pgconf.Version(0)
	if role != "" && role != "primary" && role != "standby" {
		return nil, cmdutil.Usagef("--role %s: primary or standby", role)
	}
	if v := c.String("older-than"); v != "" {
		var err error
		if before, err = pgconf.ParseVersion(v); err != nil {
			return nil, cmdutil.Usagef("--older-than %q is not a version: write for instance 15.18", v)
		}
	}
	return func(n fsm.Node, primary bool) bool {
		return (role == "" || primary == (role == "primary")) && (before == 0 || n.Report.PGVersion > 0 && n.Report.PGVersion < int(before))
	}, nil
}

// restartAfter restarts a standby once it has its primary's lower limits. One that is held back would start with the former ones.
func restartAfter(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, n fsm.Node, all []string) error {
	held, err := awaitLimits(c, cl, n)
	if err != nil {
		return fmt.Errorf("restart %s: it has not caught up with the restarted primary: %w: see 'matriarch explain %s'; then run 'matriarch restart --all --pending'", n.Name, err, n.Name)
	}
	if held == "" || n.Report.Pending || !c.Bool("pending") {
		err = restartStandbys(c, f, cl, []fsm.Node{n}, all)
	}
	if held == "" || err != nil {
		return err
	}
	return f.Done("%s keeps its higher limits, as %s; once it has caught up, run 'matriarch restart --all --pending'", n.Name, held)
}

// awaitLimits returns when a standby has replayed its primary's restart, whose WAL has the lower limits, or says what holds it back on purpose.
func awaitLimits(c *cli.Context, cl cmdutil.Client, n fsm.Node) (held string, err error) {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("wait"))
	defer cancel()
	now, err := cl.Cluster(ctx)
	if err != nil {
		return "", err
	}
	restart, _ := now.State.Groups[n.Group].LastGrant()
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.StatusOf(ctx, n)
		if err != nil || st.Self == nil {
			return false, nil //nolint:nilerr // it may be busy
		}
		switch r := st.Self.Report; {
		case r.Replay >= restart.Fork:
			return r.Follows(), nil
		case st.Self.Postgres.Replay.Paused:
			held = "its replay is paused"
		case r.Delay != "":
			held = "it replays " + r.Delay + " late"
		case r.State == fsm.StateArchiveRecovery:
			held = "it gets WAL from the archive only"
		}
		return held != "", nil
	})
	return held, err
}
