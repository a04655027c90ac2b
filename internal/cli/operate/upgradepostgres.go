package operate

import (
	"fmt"
	"maps"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/majorupgrade/upgradeops"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

func upgradePostgresCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "postgres", Usage: "upgrade the cluster to a newer major version of PostgreSQL",
		Description: "Stops all primaries, converts their data with pg_upgrade --link, and relinks the standbys. If " +
			"a conversion fails, the cluster returns to the old version. Install both versions on every host first. " +
			"The upgrade continues if you interrupt the command.\nExample:\n" +
			"   matriarch upgrade postgres --to 17 --dry-run\n   matriarch upgrade postgres --to 17",
		Flags: []cli.Flag{
			&cli.IntFlag{Name: "to", Usage: "the new major `VERSION`", DefaultText: "none"},
			cmdutil.DurationFlag("max-pause", "refuse if clients would wait for longer than this `TIME`",
				upgradeops.DefaultMaxPause),
			&cli.BoolFlag{Name: "drop-slots", Usage: "accept the loss of logical slots with unread changes"},
			&cli.BoolFlag{Name: "trust-owners", Usage: "accept that other roles' functions may run as the superuser"},
			&cli.BoolFlag{Name: "one-copy", Usage: "let nodes delete their old data if a clone has no room beside it"},
			&cli.BoolFlag{Name: "abort", Usage: "return to the old version, unless the upgrade is already final"},
			&cli.StringFlag{Name: "convert", Usage: "upgrade the standby `NODE`, if the upgraded primary is lost"},
			&cli.BoolFlag{Name: "accept-data-loss", Usage: "with --convert, discard the writes since the upgrade"},
		},
		Action: f.ProcedureAction(upgradePostgres),
	}
}

func upgradePostgres(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	begin := fsm.UpgradeBegin{
		ID: upgradeops.NewID(), By: f.Ops.By, AcceptLoss: c.Bool("accept-data-loss"),
		To: c.Int("to"), DropSlots: c.Bool("drop-slots"), TrustOwners: c.Bool("trust-owners"),
		OneCopy: c.Bool("one-copy"), MaxPause: c.Duration("max-pause"),
	}
	last := st.State.Cluster.Upgrade
	var question string
	var err error
	switch aborts, converts := c.Bool("abort"), c.IsSet("convert"); {
	case c.IsSet("to") == (aborts || converts) || aborts && converts:
		return ops.BadOptionf("specify one of --to, --abort and --convert")
	case begin.AcceptLoss && !converts:
		return ops.BadOptionf("--accept-data-loss applies only to --convert")
	case begin.MaxPause <= 0:
		return ops.BadOptionf("--max-pause must be greater than 0")
	case aborts:
		return abortUpgrade(c, f, st)
	case converts:
		question, err = planConversion(st, c.String("convert"), &begin)
	case begin.To <= pgformat.OldestMajor || begin.To > pgformat.NewestMajor:
		return ops.BadOptionf("--to must be between %d and %d", pgformat.OldestMajor+1, pgformat.NewestMajor)
	case last.To == begin.To && last.Phase != fsm.UpgradeAborted:
		return awaitUpgrade(c, f, last.ID, last.To)
	case f.DryRun:
		return rehearseUpgrade(c, f, st, begin)
	default:
		question, err = planUpgrade(c, f, st, begin)
	}
	if err != nil {
		return err
	}
	if err := f.ConfirmChange(c.Context, question, begin); err != nil {
		return err
	}
	if err := upgradeops.Begin(c.Context, f.Ops, st.State, begin); err != nil {
		return err
	}
	defer reportEndedSessions(c, f)
	return awaitUpgrade(c, f, begin.ID, begin.To)
}

// rehearseUpgrade is the dry run of an upgrade. It may run days ahead, so a scheduled operation causes only a warning.
func rehearseUpgrade(c *cli.Context, f *cmdutil.Factory, st view.Status, begin fsm.UpgradeBegin) error {
	s := *st.State
	s.Groups = maps.Clone(s.Groups)
	st.State = &s
	for _, id := range s.GroupIDs() {
		if g := s.Groups[id]; g.Scheduled != nil {
			f.Ops.Notifyf("Warning: the upgrade is refused until the scheduled %s%s has run or is cancelled.",
				g.Scheduled.Kind, s.Label(id).Of())
			g.Scheduled = nil
			s.Groups[id] = g
		}
	}
	description, err := planUpgrade(c, f, st, begin)
	if err != nil {
		return err
	}
	if err := f.Ops.CheckCommands(c.Context, st, begin); err != nil {
		return err
	}
	return f.StopIfDryRun(c.Context, description)
}

// reportEndedSessions lists the proxies' sessions that have not survived the last upgrade, or its abort.
func reportEndedSessions(c *cli.Context, f *cmdutil.Factory) {
	st, err := ops.ReadCluster(c.Context, f.Ops)
	if err != nil {
		return
	}
	if u := st.State.Cluster.Upgrade; u.HasOrderedStop && !u.IsRunning() {
		text := upgradeops.DescribeUnmovableSessions(c.Context, f.Ops, st.State, "Ended", u.OperationID())
		for line := range strings.Lines(strings.TrimPrefix(text, "\n")) {
			f.Ops.Notify(strings.TrimSuffix(line, "\n"))
		}
	}
}

// planUpgrade checks all nodes, and returns the description that the operator confirms.
func planUpgrade(c *cli.Context, f *cmdutil.Factory, st view.Status, begin fsm.UpgradeBegin) (string, error) {
	s := st.State
	f.Ops.Notifyf("checking every node, and rehearsing the upgrade with a copy of the schema")
	plans, err := upgradeops.Check(c.Context, f.Ops, s, begin)
	lines := []string{fmt.Sprintf("PostgreSQL %d will be upgraded to %d. Clients of the proxy wait for about %s, and "+
		"other sessions end; the rehearsal had no large objects, which add to that time.",
		s.MajorVersion(0), begin.To, fsm.FormatDuration(upgradeops.EstimatePause(plans))) +
		upgradeops.DescribeUnmovableSessions(c.Context, f.Ops, s, "Would end", "")}
	if warning := pgformat.DescribeUntested(begin.To); warning != "" {
		lines = append(lines, "Warning: "+warning+".")
	}
	for _, p := range plans {
		label := s.Label(p.Group.ID)
		lines = append(lines, p.DescribeStandbys(label))
		for _, warning := range p.Warnings {
			lines = append(lines, "Warning: "+warning+".")
		}
		if len(p.LogicalSlots) > 0 {
			otherwise := "the upgrade is aborted"
			if begin.DropSlots {
				otherwise = "the slot is lost, and its consumer must copy its data again"
			}
			f.Ops.Notify(fmt.Sprintf("Warning: each of these logical slots%s is kept if its consumer has read all "+
				"changes when the primary stops; otherwise %s: %s", label.Of(), otherwise,
				message.ListAll(p.LogicalSlots)))
		}
	}
	return strings.Join(lines, "\n"), err
}

// planConversion completes the command for the named standby, and returns the description that the operator confirms.
func planConversion(st view.Status, name string, begin *fsm.UpgradeBegin) (string, error) {
	n, exists := st.State.NodeByName(name)
	if !exists {
		return "", ops.Refusef("the cluster has no node %q:\nHINT: see 'matriarch list'", name)
	}
	begin.Standby = n.ID
	begin.MaxPause = 0 // The group has no primary, and so no sessions.
	begin.To = st.State.Cluster.UpgradedTo
	loss := "Only the contents of unlogged tables are lost."
	if st.State.Groups[n.Group].HasOpenedSinceUpgrade() {
		loss = fmt.Sprintf("All writes%s since the upgrade are lost, even if %s returns.", st.State.Label(n.Group).In(),
			strings.Join(st.State.ListUpgradedCopies(st.State.Groups[n.Group]), " or "))
		if st.State.Cluster.Settings.Citus {
			loss += " The other groups keep their parts of distributed transactions."
		}
	}
	question := fmt.Sprintf("%s converts its data to PostgreSQL %d, and becomes primary. %s", name, begin.To, loss)
	return question, upgradeops.CheckStandby(st, *begin)
}

func abortUpgrade(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	abort := fsm.UpgradeFail{ID: st.State.Cluster.Upgrade.ID, Reason: fsm.ReasonUpgradeCancelled.With()}
	if err := f.Ops.CheckCommands(c.Context, st, abort); err != nil {
		return err
	}
	// A standby's conversion is protected in every phase, because it may begin while the operator confirms.
	for _, part := range st.State.Cluster.Upgrade.Groups {
		if _, isSilent := st.Silence(part.Node); st.State.Cluster.Upgrade.OfStandby && !isSilent {
			return ops.Refusef("an abort could destroy the data of %s: wait", st.State.Name(part.Node))
		}
	}
	const effect = "The upgrade is aborted. A node that has begun to convert its data cannot use that data again."
	if err := f.ConfirmChange(c.Context, effect, abort); err != nil {
		return err
	}
	if err := f.Ops.Submit(c.Context, abort); err != nil {
		return err
	}
	return f.Done("the upgrade is aborted;\nHINT: 'matriarch status' shows when writes resume")
}

func awaitUpgrade(c *cli.Context, f *cmdutil.Factory, id string, major int) error {
	if err := f.StopIfDryRun(c.Context, "The command watches the upgrade, which has already begun."); err != nil {
		return err
	}
	if err := upgradeops.Await(f.CancelOnInterrupt(c.Context), f.Ops, id); err != nil {
		return err
	}
	if st, err := ops.ReadCluster(c.Context, f.Ops); err == nil {
		fmt.Fprint(f.Err, view.DescribeUpgradedBackups(st.State))
	}
	return f.Done("the cluster runs PostgreSQL %d, in the same data directories as before, even if their paths name "+
		"the old version; the guide lists what to do after a major upgrade", major)
}
