package host

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/ops"
	"matriarch/internal/serverconfig"
	"matriarch/internal/tty"
	"matriarch/pgmanager"
)

func uninstallCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "uninstall",
		Usage: "let this host's PostgreSQL run without Matriarch",
		Description: "For the node that was the last primary of its group, once all nodes are stopped. " +
			"PostgreSQL keeps its data, settings and access rules, and commits\n" +
			"wait for no standby any more. Nothing is deleted; 'matriarch run' takes it back.\n" +
			"Example: matriarch uninstall",
		Flags: []cli.Flag{
			cmdutil.BoolFlag("force", "even if this host may lack writes that its group acknowledged"),
		},
		Before: cmdutil.RefuseContext,
		Action: f.Action(uninstall),
	}
}

func uninstall(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := loadServerConfig(f)
	if err != nil {
		return err
	}
	if err := checkNotRunning(cfg.RaftDir); err != nil {
		return err
	}
	if !c.Bool("force") {
		if err := checkHasAllWrites(c.Context, cfg); err != nil {
			return err
		}
	}
	pgcfg, err := serverconfig.Load(cfg, identity.Dir(cfg.StateDir))
	if err != nil {
		return err
	}
	m, err := pgmanager.New(pgcfg, slog.New(slog.NewTextHandler(f.Err, nil)))
	if err != nil {
		return err
	}
	defer m.Close()
	question := fmt.Sprintf("PostgreSQL in %s is set up to run without Matriarch: commits wait for no standby, "+
		"and the other members are cloned again if it comes back.", cfg.PostgreSQL.DataDir)
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	plain, err := m.Adopter.Release(c.Context)
	if err != nil {
		return err
	}
	return f.Print(plain, func(w tty.Stream) {
		fmt.Fprintf(w, "PostgreSQL in %s no longer needs matriarch. It is stopped\nsettings  %s\naccess    %s\n",
			cfg.PostgreSQL.DataDir, plain.ConfigFile, plain.HBAFile)
		fmt.Fprintf(w, "start it  runuser -u %s -- %s\n", plain.User, ops.JoinForShell(plain.Start))
		if plain.Standby {
			fmt.Fprintln(w, "it was a standby when it stopped, and starts as one: "+
				"'pg_ctl promote' makes it take writes. Do that on one host of a group only")
		}
		fmt.Fprintln(w, "and keep matriarch from starting it, too, on every host of the group: "+
			"systemctl disable matriarch")
		fmt.Fprintln(w, "What is written from now on is on this host only. To go back, start matriarch here first, "+
			"and on the others once 'matriarch list' has this host as primary:\n"+
			"else one of them takes over without these writes, which are then set aside here")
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
		return fmt.Errorf("uninstall: whether this host has all writes of its group is not known: "+
			"nothing was changed: %w; --force goes on anyway", readErr)
	}
	if why := whyWritesMayBeMissing(s, cl.Self().NodeID); why != "" {
		return fmt.Errorf("uninstall: this host may lack acknowledged writes: nothing was changed: %s; "+
			"--force goes on anyway", why)
	}
	return nil
}

// whyWritesMayBeMissing returns the reason why the stopped node nodeID may be missing acknowledged writes, or "" if the
// node has all of them. The state s may be older than the group's last failover. The node is therefore safe only if no
// other member could have been promoted. That is the case if the node is the only member, or if its commits were
// allowed to proceed without a synchronous standby.
func whyWritesMayBeMissing(s *fsm.State, nodeID fsm.NodeID) string {
	n, known := s.Nodes[nodeID]
	if !known {
		return "it was removed from the cluster"
	}
	g := s.Groups[n.Group]
	alone := func(p fsm.SyncSet) bool { return p.K == 0 }
	switch {
	case g.LastHolder == "":
		return "its group has had no primary yet"
	case g.LastHolder != nodeID:
		return fmt.Sprintf("%s was the last primary: run this there", s.Name(g.LastHolder))
	case len(s.Members(g.ID)) == 1:
		return ""
	case g.Maintenance != nil:
		return "its group is under maintenance, in which another server may have been promoted by hand"
	case g.Mode == fsm.Off, g.Sync.Unknown, !slices.ContainsFunc(g.Sync.Sets, alone):
		return "it was the primary when it last had contact with the cluster, " +
			"and another member may have taken over since. If none has, this is the right host"
	}
	return ""
}
