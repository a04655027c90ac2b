package operate

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/site"
	"matriarch/internal/site/siteops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

func siteCommand(f *cmdutil.Factory) *cli.Command {
	waitFlag := func() cli.Flag {
		return cmdutil.DurationFlag("wait", "how long to wait for each step", 15*time.Minute)
	}
	return &cli.Command{
		Name: "site", Usage: "check the standby site, or move the cluster there",
		Description: "Nodes that join with another --site form a standby site. They never vote, acknowledge no " +
			"commit, and become primaries only through these commands.\nExample: matriarch site status",
		Subcommands: []*cli.Command{{
			Name: "status", Usage: "show whether a site failover would work now, and what it would lose",
			Description: "Example: matriarch site status --check",
			Flags:       []cli.Flag{cmdutil.BoolFlag("check", "exit with 1 if the standby site is not ready")},
			Action:      f.Action(showSites),
		}, {
			Name: "switchover", Usage: "move the cluster to the other site, without losing a write",
			Description: "Both sites must be up. After an interruption, repeat the command with either site.\n" +
				"Example: matriarch site switchover --to b",
			Flags: []cli.Flag{
				cmdutil.StringFlag("to", "the `SITE` that becomes active"),
				cmdutil.BoolFlag("force", "accept new primaries whose hosts cannot serve the data, and terminate "+
					"blocking transactions"),
				waitFlag(),
			},
			Action: f.ProcedureAction(switchSiteOver),
		}, {
			Name: "failover", Usage: "make this node's site active, after the active site is lost",
			Description: "Run it on one database node of the standby site. It shows which commits are lost, and " +
				"asks first. If the other site is only cut off, it keeps accepting writes, which are lost too.\n" +
				"Example: matriarch site failover --dry-run",
			Flags: []cli.Flag{
				cmdutil.BoolFlag("accept-inconsistency", "with Citus, proceed even without a common restore point"),
				cmdutil.BoolFlag("run-hooks", "confirm that this is no drill, if this site's nodes have hooks"),
				cmdutil.BoolFlag("run-subscriptions", "let the subscriptions consume their publishers' changes here"),
				cmdutil.BoolFlag("use-foreign-servers", "let this site write to the databases' foreign servers"),
				cmdutil.BoolFlag("abort", "withdraw an interrupted site failover that has not taken effect"),
				waitFlag(),
			},
			Before: cmdutil.RefuseContext,
			Action: func(c *cli.Context) error { return f.WrapOpsError(failSiteOver(c, f)) },
		}, {
			Name: "resume", Usage: "let a restarted site accept writes, although it cannot reach the standby site",
			Description: "Use it only if you know that the standby site has not taken over.\n" +
				"Example: matriarch site resume",
			Flags:  []cli.Flag{waitFlag()},
			Action: f.ProcedureAction(resumeSite),
		}},
	}
}

// findOwnAgent connects to the cluster, and returns the database node on this host.
func findOwnAgent(f *cmdutil.Factory) (fsm.Node, error) {
	cfg, err := f.LoadConfig()
	if err = cmp.Or(err, f.RefuseArbiter(cfg), f.Connect()); err != nil {
		return fsm.Node{}, err
	}
	return fsm.Node{ID: f.Client.Self().NodeID, Name: cfg.Node.Name}, nil
}

// readSites asks the Raft leader about the sites. Without a leader, a node of the standby site asks its peers.
func readSites(ctx context.Context, f *cmdutil.Factory) (view.Sites, error) {
	st, err := f.LeaderStatus(ctx)
	if self, ownErr := findOwnAgent(f); ownErr == nil && !st.Raft.Leads {
		f.Ops.Notifyf("no Raft leader answers; asking the nodes of this site")
		if res, err := site.Failover.Send(ctx, f.Client, self, site.FailoverRequest{}); err == nil {
			res.Plan.Warnings = append(res.Plan.Warnings, "no Raft leader answers at site "+res.Plan.Active)
			return res.Plan, nil
		}
	}
	if err != nil {
		return view.Sites{}, err
	}
	return view.NewSites(st), nil
}

func showSites(c *cli.Context, f *cmdutil.Factory) error {
	v, err := readSites(c.Context, f)
	if err != nil {
		return err
	}
	err = f.Print(v, func(w tty.Stream) {
		if v.IsReplaced {
			w.Linef("Site %s is no longer active: see 'matriarch status'.", v.Active)
			return
		}
		w.PlainItem("Active site: ", v.Active+" ("+strings.Join(v.ActiveNodes, ", ")+")")
		if v.Standby != "" {
			w.PlainItem("Standby site: ", v.Standby+" ("+strings.Join(v.StandbyNodes, ", ")+")")
		}
		if v.Err() == nil {
			w.Linef("A site failover would promote %s, and lose %s.", v.JoinCandidates(), v.DescribeLoss(f.Now()))
		} else {
			w.Linef("A site failover is not known to be possible.")
		}
		for _, fault := range v.ListFaults() {
			w.Item(tty.Yellow, "! ", fault)
		}
	})
	return cmp.Or(err, cmdutil.FailIf(c.Bool("check") && len(v.ListFaults()) > 0))
}

func switchSiteOver(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	if c.String("to") == "" {
		return ops.BadOptionf("specify the site with --to")
	}
	to := fsm.SiteNamed(c.String("to"))
	o := siteops.Options{To: to, AcceptUnfitHost: c.Bool("force"), Timeout: c.Duration("wait")}
	st, err := siteops.CheckSwitchover(c.Context, f.Ops, st, o)
	if err != nil {
		return err
	}
	for _, id := range st.State.GroupIDs() {
		f.WarnOfUnloggedTables(c.Context, st, id)
	}
	question := fmt.Sprintf("Site %s becomes the active site. Clients wait briefly for each switchover. Sessions "+
		"through a proxy of the other site end when that site stops, so move the clients afterwards.", to)
	question = siteops.DescribeSwitchoverHooks(c.Context, f.Ops, st, to) + question
	if err := f.ConfirmChange(c.Context, question, fsm.SiteMoveBegin{By: f.Ops.By}); err != nil {
		return err
	}
	ctx := f.CancelOnInterrupt(c.Context)
	if err := siteops.SwitchOver(ctx, f.Ops, st.State, o); err != nil {
		return err
	}
	if err := siteops.AwaitReady(ctx, f.Ops, st.State); err != nil {
		f.Warn("the standby site is not ready: " + err.Error())
	}
	return f.Done("site %s is active;\nHINT: 'matriarch dsn' prints its addresses", to)
}

func failSiteOver(c *cli.Context, f *cmdutil.Factory) error {
	self, err := findOwnAgent(f)
	if err != nil {
		return err
	}
	if c.Bool("abort") {
		return abortSiteFailover(c.Context, f, self)
	}
	req := site.FailoverRequest{AcceptInconsistency: c.Bool("accept-inconsistency"), By: f.Ops.By, IsDryRun: f.DryRun}
	f.Ops.Notifyf("asking the nodes of this site and the archive which WAL they have")
	res, err := site.Failover.Send(c.Context, f.Client, self, req)
	if err != nil {
		return site.Unwrap(err)
	}
	plan := res.Plan
	if err := plan.Err(); err != nil {
		return ops.Refusef("%v; nothing was changed;\nHINT: 'matriarch runbook site-lost' has the alternatives", err)
	}
	f.Warn(plan.Warnings...)
	f.Warn(plan.SlotLoss...)
	st, err := f.Ops.FetchStatus(c.Context, self)
	if err != nil {
		return err
	}
	s := cmp.Or(res.State, st.State)
	candidates := siteops.ListFailoverCandidates(s, plan)
	for _, n := range candidates {
		warnOfHost(f, s, n.ID)
	}
	if err := checkEffectsOnProduction(c, f, s, candidates); err != nil {
		if !f.DryRun {
			return err
		}
		f.Warn(err.Error()) // A dry run still shows the loss.
	}
	question := describeSiteFailover(res, f.Now()) + siteops.DescribeFailoverHooks(c.Context, f.Ops, candidates)
	cutLink := fmt.Sprintf("If site %s is only cut off, it stops as soon as it reaches this site again, and its "+
		"writes since the cut are lost. Keep its clients away from it. To keep that site instead, as in a drill, "+
		"leave the link cut, and see 'matriarch runbook site-lost'.", plan.Active)
	if err := f.Confirm(plan.Standby, question+cutLink); err != nil {
		return err
	}
	req.Confirmed = &plan
	res, err = site.Failover.Send(c.Context, f.Client, self, req)
	if err != nil {
		return site.Unwrap(err)
	}
	f.Ops.Notifyf("the site failover is final; waiting until clients can write")
	if err := finishSiteFailover(c, f, res); err != nil {
		return fmt.Errorf("the site failover is final, but: %w", err)
	}
	return f.Done("site %s accepts writes;\nHINT: 'matriarch dsn' prints its addresses\nLost: %s.\n%s", plan.Standby,
		res.Plan.DescribeLoss(f.Now()), cutLink)
}

// checkEffectsOnProduction refuses a site failover that could harm production if it is a drill, unless the flags permit
// those effects.
func checkEffectsOnProduction(c *cli.Context, f *cmdutil.Factory, s *fsm.State, candidates []fsm.Node) error {
	var errs []error
	if !c.Bool("run-hooks") {
		errs = append(errs, siteops.CheckNoHooks(c.Context, f.Ops, s, candidates))
	}
	if !c.Bool("run-subscriptions") {
		errs = append(errs, siteops.CheckNoSubscriptions(c.Context, f.Ops, s, candidates))
	}
	if !c.Bool("use-foreign-servers") {
		errs = append(errs, siteops.CheckNoForeignServers(s))
	}
	return errlist.Join(errs...)
}

func describeSiteFailover(res site.FailoverResult, now time.Time) string {
	plan := res.Plan
	text := fmt.Sprintf("Site %s becomes active, and promotes %s. This loses %s, and the contents of any unlogged "+
		"tables.\n", plan.Standby, plan.JoinCandidates(), plan.DescribeLoss(now))
	if len(plan.Omitted) > 0 {
		text += fmt.Sprintf("These groups had no shards of a managed database then, and are removed from Citus: %s.\n",
			strings.Trim(fmt.Sprint(plan.Omitted), "[]"))
	}
	if res.CopyCommand != "" {
		text += "Backups begin again. The earlier ones can then be restored only with " + res.CopyCommand + ".\n"
	}
	return text
}

// finishSiteFailover waits until this host has entered the new incarnation, and clients can write there. It needs a new
// connection, because the incarnation is part of the TLS handshake.
func finishSiteFailover(c *cli.Context, f *cmdutil.Factory, res site.FailoverResult) error {
	target, err := f.Target()
	if err != nil {
		return err
	}
	err = poll.Within(c.Context, c.Duration("wait"), func(context.Context) (bool, error) {
		id, err := statedir.Dir(target.Node.StateDir).Load()
		return id.Incarnation >= res.Incarnation, err
	})
	if err != nil {
		return ops.OrUnfinished(err, "this node has not restarted:\nHINT: see 'matriarch runbook site-lost'")
	}
	client, err := f.Open(target)
	if err != nil {
		return err
	}
	defer client.Close()
	r, omitted := f.NewRunner(client), res.Plan.Omitted
	if len(omitted) > 0 {
		if err := siteops.RemoveOmittedGroups(c.Context, r, omitted, c.Duration("wait")); err != nil {
			return message.Errorf("could not remove group %d from Citus: %w;\nHINT: see 'matriarch status'",
				omitted[0], err)
		}
	}
	if err := ops.AwaitWrites(c.Context, r, c.Duration("wait")); err != nil {
		return err
	}
	if st, err := ops.ReadCluster(c.Context, r); err == nil && st.State.Cluster.Settings.Backups.Tool != "" {
		r.Notifyf("the names of new backups begin with %s", st.State.Cluster.RepositoryPrefix)
	}
	return nil
}

func abortSiteFailover(ctx context.Context, f *cmdutil.Factory, self fsm.Node) error {
	if err := f.Confirm("yes", "The interrupted site failover will be withdrawn."); err != nil {
		return err
	}
	if _, err := site.AbortFailover.Send(ctx, f.Client, self, rpc.None{}); err != nil {
		return site.Unwrap(err)
	}
	return f.Done("the site failover is withdrawn")
}

func resumeSite(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	resume, active := fsm.SiteResume{By: f.Ops.By}, st.State.Cluster.Sites.Active
	if err := f.Ops.CheckCommands(c.Context, st, resume); err != nil {
		return err
	}
	question := fmt.Sprintf("Site %s accepts writes again. If the standby site has taken over, they are lost.", active)
	if err := f.ConfirmChange(c.Context, question, resume); err != nil {
		return err
	}
	if err := f.Ops.Submit(c.Context, resume); err != nil {
		return err
	}
	if err := ops.AwaitWrites(c.Context, f.Ops, c.Duration("wait")); err != nil {
		return err
	}
	return f.Done("site %s accepts writes", active)
}
