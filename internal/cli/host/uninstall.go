package host

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/pgmanager"
)

func uninstallCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "uninstall",
		Usage: "convert this host's PostgreSQL to run without Matriarch",
		Description: "Set strict=false, stop all nodes with the primary last, and run this command there. " +
			"PostgreSQL keeps its data, parameters and access rules, and commits no longer wait for a standby. " +
			"Nothing is deleted: 'matriarch run' puts the server under Matriarch's control again.\n" +
			"Example: matriarch uninstall",
		Flags: []cli.Flag{
			cmdutil.BoolFlag("force", "continue even if this host may be missing acknowledged writes"),
		},
		Before: cmdutil.RefuseContext,
		Action: f.Action(uninstall),
	}
}

const patroniWarning = "Do not start Patroni on the stopped servers: it may promote a standby that is missing " +
	"acknowledged writes. To return to Patroni, run 'matriarch takeover undo' while the nodes are running."

func uninstall(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := loadServerConfig(f)
	if err != nil {
		return err
	}
	if err := enroll.CheckNotRunning(cfg.RaftDir); err != nil {
		return err
	}
	if !c.Bool("force") {
		if err := checkHasAllWrites(c.Context, cfg); err != nil {
			return err
		}
	}
	// A removed node has no passwords, and a stopped server needs none.
	pgcfg, err := serverconfig.WithPasswords(cfg, statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return err
	}
	m, err := pgmanager.New(pgcfg, slog.New(slog.NewTextHandler(f.Err, nil)))
	if err != nil {
		return err
	}
	defer m.Close()
	question := fmt.Sprintf("PostgreSQL in %s will be configured to run without Matriarch, and commits will not "+
		"wait for any standby. If you return to Matriarch later, the other members are cloned again.",
		cfg.PostgreSQL.DataDir)
	if err := f.Confirm("yes", question+"\n"+patroniWarning); err != nil {
		return err
	}
	plain, err := m.Adopter.Release(c.Context)
	if err != nil {
		return err
	}
	return f.Print(plain, func(w tty.Stream) {
		fmt.Fprintf(w, "PostgreSQL in %s no longer needs matriarch, and is stopped.\nsettings  %s\naccess    %s\n",
			cfg.PostgreSQL.DataDir, plain.ConfigFile, plain.HBAFile)
		fmt.Fprintf(w, "start it  runuser -u %s -- %s\n", plain.User, ops.JoinForShell(plain.Start))
		if plain.Standby {
			fmt.Fprintln(w, "The server was a standby when it stopped, and will start as a standby. Use 'pg_ctl "+
				"promote' to make it accept writes, on only one host (with Citus, one in each group).")
		}
		fmt.Fprintln(w, "To prevent matriarch from starting PostgreSQL, run on every host (with Citus, of this "+
			"group): systemctl disable matriarch")
		fmt.Fprintln(w, "New writes exist only on this host. To return to Matriarch, start it here first, and on "+
			"the other hosts only after 'matriarch list' shows this host as primary.\n"+
			"Otherwise another host takes over without these writes, which then remain only in a renamed data "+
			"directory here.")
		fmt.Fprintln(w, patroniWarning)
	})
}

// checkHasAllWrites returns an error if this host may be missing writes that its group acknowledged.
func checkHasAllWrites(ctx context.Context, cfg config.Config) error {
	cl, err := admin.Open(cfg)
	if err != nil {
		return err
	}
	defer cl.Close()
	s, _, _, readErr := consensus.Inspect(cfg.RaftDir)
	if st, err := cl.Status(ctx); err == nil && (readErr != nil || st.State.Index > s.Index) {
		s, readErr = st.State, nil
	}
	if readErr != nil {
		return message.Errorf("uninstall: could not verify that this host has all acknowledged writes:"+
			"\nDETAIL: %w; nothing was changed;"+
			"\nHINT: use --force to continue anyway", readErr)
	}
	if why := whyWritesMayBeMissing(s, cl.Self().NodeID); why != "" {
		return message.Errorf("uninstall: this host may be missing acknowledged writes:"+
			"\nDETAIL: %s; nothing was changed;"+
			"\nHINT: use --force to continue anyway", why)
	}
	return nil
}

// whyWritesMayBeMissing returns the reason why the stopped node nodeID may be missing acknowledged writes, or "" if the
// node has all of them. The node must be the last primary according to s. That is not enough, because s may be older
// than the last failover. So it must also be impossible that another member was promoted since. This holds if the node
// is the only member, or if it was committing without a synchronous standby, which rules out an automatic failover.
func whyWritesMayBeMissing(s *fsm.State, nodeID fsm.NodeID) string {
	n, known := s.Nodes[nodeID]
	if !known {
		return "this node was removed from the cluster"
	}
	g := s.Groups[n.Group]
	alone := func(p fsm.SyncSet) bool { return p.K == 0 }
	switch {
	case g.LastHolder == "":
		return "no primary has ever been elected"
	case g.LastHolder != nodeID:
		return fmt.Sprintf("%s was the last primary: run the command there", s.Name(g.LastHolder))
	case len(s.Members(g.ID)) == 1:
		return ""
	case g.Maintenance != nil:
		return "maintenance mode is on, so another server may have been promoted manually"
	case g.Mode == fsm.Off, g.Sync.Unknown, !slices.ContainsFunc(g.SyncSetsForElection(), alone):
		return "this node was the primary when it last had contact with the cluster, but another member may have " +
			"taken over since (if none has, this is the right host)"
	}
	return ""
}
