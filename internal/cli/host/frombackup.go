package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/enroll"
	"matriarch/internal/util/errlist"
)

func fromBackupFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.StringFlag("from-backup",
			"create the cluster from another cluster's backups: its `NAME` (stanza) in the repository (with Citus, "+
				"that of group 0, if it ends in 0), or its backup_name"),
		&cli.StringFlag{
			Name: "to", Usage: "with --from-backup: restore to this `TIME`, restore point name, or latest",
			Value: fsm.Latest,
		},
		&cli.StringFlag{
			Name: "backup-tool", Usage: "with --from-backup: pgbackrest, or the path of the `PROGRAM` that manages " +
				"the backups",
			Value: fsm.PgBackRest,
		},
		&cli.StringSliceFlag{
			Name: "timeline",
			Usage: "with --from-backup: the `TIMELINE` to follow if the archive has diverging timelines. With " +
				"Citus, repeat it as GROUP=TIMELINE for a worker group",
		},
	}
}

func readFromBackupFlags(c *cli.Context) (*enroll.FromBackupOptions, error) {
	from := fsm.Source{Tool: c.String("backup-tool"), Name: c.String("from-backup")}
	opts, err := enroll.ParseFromBackupOptions(from, c.String("to"), c.StringSlice("timeline"))
	if c.Bool("adopt") || c.Int("group") != 0 {
		err = errlist.Join(cmdutil.Usagef("--from-backup cannot be combined with --adopt or --group:"+
			"\nDETAIL: it creates the first node (with Citus, of group 0) in an empty data directory"), err)
	}
	return opts, err
}
