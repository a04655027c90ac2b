package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func backupCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "make, list and check base backups",
		Description: "The tool that keeps them is a setting of the cluster: matriarch config set backup=pgbackrest\n" +
			"Example:\n   matriarch backup create --full\n   matriarch backup list",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "have the primary of each group make a backup now",
				Action: jobsAction(f, (*ops.Runner).CreateBackups),
				Description: "Waits for the end. Without --full a backup has what changed since the last one, " +
					"unless a full one is due.\nExample:\n   matriarch backup create --group 1 --full",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("only this group"), cmdutil.BoolFlag("full", "make a full backup"),
				},
			},
			{
				Name: "list", Usage: "show the backups, and to which times each group can be restored",
				Action:      f.ProcedureAction(listBackups),
				Description: "Example:\n   matriarch backup list --output json",
				Flags:       []cli.Flag{cmdutil.GroupFlag("only this group"), cmdutil.GridFlag(backupHeader)},
			},
			{
				Name: "point", Usage: "write a restore point with a name in all groups", ArgsUsage: "NAME",
				Action: f.ProcedureAction(createRestorePoint),
				Description: "'matriarch restore --to NAME' goes back to it.\nExample:\n" +
					"   matriarch backup point before-migration",
			},
			{
				Name: "test", Usage: "test a full restore in a temporary directory",
				Action: jobsAction(f, (*ops.Runner).TestRestores),
				Description: "A standby makes it, if one streams, and needs room for a second copy. The setting " +
					"restore_test_every has the cluster do it by itself.\nExample:\n" +
					"   matriarch backup test --group 0",
				Flags: []cli.Flag{cmdutil.GroupFlag("only this group")},
			},
			{
				Name: "verify", Usage: "check the whole repository with the backup tool",
				Action:      f.ProcedureAction(verifyBackups),
				Description: "It may take as long as a backup.\nExample:\n   matriarch backup verify --group 0",
				Flags:       []cli.Flag{cmdutil.GroupFlag("only this group")},
			},
		},
	}
}

// selectGroups returns the group that --group names, or else all groups.
func selectGroups(c *cli.Context, st view.Status) (groups []fsm.Group, err error) {
	cluster, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	for _, g := range cluster.Groups {
		groups = append(groups, st.State.Groups[g.ID])
	}
	return groups, err
}

// jobsAction returns an action that runs backups or restore tests, and prints each success.
func jobsAction(f *cmdutil.Factory, run func(*ops.Runner, context.Context, ops.BackupOptions) error) cli.ActionFunc {
	return f.ProcedureAction(func(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
		groups, err := selectGroups(c, st)
		if err != nil {
			return err
		}
		return run(f.Ops, f.CancelOnInterrupt(c.Context), ops.BackupOptions{
			Settings: st.State.Cluster.Settings.Backups, Groups: groups, Full: c.Bool("full"),
			OnDone: func(g fsm.GroupID, title string, took time.Duration) {
				_ = f.Done("group %d: %s done in %s", g, title, took.Round(time.Second))
			},
		})
	})
}

func verifyBackups(c *cli.Context, f *cmdutil.Factory, st view.Status) (result error) {
	groups, err := selectGroups(c, st)
	if err != nil {
		return err
	}
	for _, g := range groups {
		problems, err := f.Ops.VerifyBackups(c.Context, st.State, g.ID)
		if err == nil && len(problems) == 0 {
			err = f.Done("group %d: all backups and the WAL between them are intact", g.ID)
		}
		if err != nil {
			return err
		}
		for _, problem := range problems {
			fmt.Fprintf(f.Out, "group %d: %s\n", g.ID, problem)
			result = cmdutil.ErrReported
		}
	}
	return result
}

func createRestorePoint(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	point, err := f.Ops.CreateRestorePoint(c.Context, st.State, c.Args().First())
	if err != nil {
		return err
	}
	return f.Done("restore point %s written at %s", point.Name, view.Time(point.At, f.Now().Location()))
}
