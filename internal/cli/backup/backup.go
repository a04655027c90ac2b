package backup

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/backup/backupops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

func backupCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "create, list, verify and open base backups",
		Description: "To turn backups on, choose a backup tool: matriarch config set backup=pgbackrest\n" +
			"Example:\n" +
			"   matriarch backup create --full\n" +
			"   matriarch backup list",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a base backup now",
				Action: jobsAction(f, backupops.CreateBackups),
				Description: "Waits until the backup has finished. Without --full the backup is incremental, " +
					"unless a full backup is due.\n" +
					"Example:\n" +
					"   matriarch backup create --full",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("with Citus, only group `G`"),
					cmdutil.BoolFlag("full", "create a full backup instead of an incremental one"),
				},
			},
			{
				Name: "list", Usage: "list the backups and the time range that can be restored",
				Action:      f.ProcedureAction(listBackups),
				Description: "Example:\n   matriarch backup list --output json",
				Flags: []cli.Flag{
					cmdutil.GroupFlag("with Citus, only group `G`"), cmdutil.GridFlag(backupHeader),
				},
			},
			openCommand(f),
			{
				Name: "point", Usage: "create a named restore point", ArgsUsage: "NAME",
				Action: f.ProcedureAction(createRestorePoint),
				Description: "To restore the cluster to this point, run 'matriarch restore --to NAME'.\n" +
					"Example:\n" +
					"   matriarch backup point before-migration",
			},
			{
				Name: "test", Usage: "check the backups by testing a restore in a temporary directory",
				Action: jobsAction(f, backupops.TestRestores),
				Description: "The test runs on a streaming standby, or else on the primary, and needs disk space " +
					"for a second copy of the data. To schedule tests, set restore_test_every.\n" +
					"Example:\n" +
					"   matriarch backup test",
				Flags: []cli.Flag{cmdutil.GroupFlag("with Citus, only group `G`")},
			},
			{
				Name: "verify", Usage: "check all backups and archived WAL for damage",
				Action:      f.ProcedureAction(verifyBackups),
				Description: "The check may take as long as a backup.\nExample:\n   matriarch backup verify",
				Flags:       []cli.Flag{cmdutil.GroupFlag("with Citus, only group `G`")},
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

// jobsAction returns the CLI action of a command that takes backups or tests restores. The action calls run for the
// selected groups, and prints a line for each group that succeeds.
func jobsAction(
	f *cmdutil.Factory, run func(context.Context, *ops.Runner, backupops.BackupOptions) error,
) cli.ActionFunc {
	return f.ProcedureAction(func(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
		groups, err := selectGroups(c, st)
		if err != nil {
			return err
		}
		return run(f.CancelOnInterrupt(c.Context), f.Ops, backupops.BackupOptions{
			Settings: st.State.Cluster.Settings.Backups, Groups: groups, Full: c.Bool("full"),
			OnDone: func(g fsm.GroupID, title string, took time.Duration) {
				_ = f.Done("%s%s done in %s", st.State.Label(g).Prefix(), title,
					fsm.FormatDuration(took.Round(time.Second)))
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
		problems, err := backupops.VerifyBackups(c.Context, f.Ops, st.State, g.ID)
		if err == nil && len(problems) == 0 {
			err = f.Done("%s", st.State.Label(g.ID).Prefix()+"all backups and the WAL between them are intact")
		}
		if err != nil {
			return err
		}
		for _, problem := range problems {
			fmt.Fprintln(f.Out, st.State.Label(g.ID).Prefix()+problem)
			result = cmdutil.ErrReported
		}
	}
	return result
}

func createRestorePoint(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	point, err := backupops.CreateRestorePoint(c.Context, f.Ops, st.State, c.Args().First())
	if err != nil {
		return err
	}
	return f.Done("restore point %s created at %s", point.Name, view.Time(point.At, f.Now().Location()))
}
