package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/backup/newcluster"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/pgmanager"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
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

// fromBackupOptions holds the options of "bootstrap --from-backup": the backups of the original cluster, and the
// recovery target.
type fromBackupOptions struct {
	from      fsm.Source
	to        newcluster.Target
	timelines map[fsm.GroupID]fsm.Timeline
	// lockedRoles has the value for newcluster.Copier.LockedRoles.
	lockedRoles []string
	// check, if not nil, can refuse the restored copy before it is installed.
	check func(newcluster.CopyResult) error
}

func readFromBackupFlags(c *cli.Context) (*fromBackupOptions, error) {
	from := fsm.Source{Tool: c.String("backup-tool"), Name: c.String("from-backup")}
	opts, err := parseFromBackupOptions(from, c.String("to"), c.StringSlice("timeline"))
	if c.Bool("adopt") || c.Int("group") != 0 {
		err = errlist.Join(cmdutil.Usagef("--from-backup cannot be combined with --adopt or --group:"+
			"\nDETAIL: it creates the first node (with Citus, of group 0) in an empty data directory"), err)
	}
	return opts, err
}

func parseFromBackupOptions(from fsm.Source, to string, timelines []string) (opts *fromBackupOptions, err error) {
	opts = &fromBackupOptions{from: from, timelines: map[fsm.GroupID]fsm.Timeline{}}
	var errs []error
	if stem, ok := strings.CutSuffix(opts.from.Name, "0"); ok && !strings.ContainsAny(stem, "%,") {
		opts.from.Name = stem + "%g"
	}
	if opts.from.Name == "" || fsm.ClusterSettings(new(fsm.Settings)).Set("backup_name", opts.from.Name) != nil {
		errs = append(errs, cmdutil.Usagef("invalid --from-backup %q:"+
			"\nHINT: give a name such as matriarch-67bcb861-0, or the original cluster's backup_name; 'pgbackrest "+
			"info' lists the names", from.Name))
	}
	for _, value := range timelines {
		pair := value
		if !strings.Contains(value, "=") {
			pair = "0=" + value
		}
		var g fsm.GroupID
		var tl fsm.Timeline
		if _, err := fmt.Sscanf(pair+"\n", "%d=%d\n", &g, &tl); err != nil || tl == 0 {
			errs = append(errs, cmdutil.Usagef("invalid --timeline %q: expected a number "+
				"(for a Citus worker group, GROUP=TIMELINE)", value))
		}
		opts.timelines[g] = tl
	}
	switch {
	case to == fsm.Latest:
	case to != "" && unicode.IsLetter(rune(to[0])):
		opts.to.Name = to
	default:
		opts.to.Time, err = cmdutil.ParsePastTime(to, time.Now())
	}
	return opts, errlist.Join(append(errs, err)...)
}

// restoreCoordinator restores the coordinator of another cluster from its backups, as the data of a new cluster's first
// node.
func restoreCoordinator(
	ctx context.Context, f *cmdutil.Factory, cfg *config.Config, opts fromBackupOptions,
) (data initialData, err error) {
	copier, err := newCopier(f, *cfg, opts.from)
	if err != nil {
		return data, err
	}
	defer copier.PG.Close()
	copier.LockedRoles = opts.lockedRoles
	made, err := copier.CopyCoordinator(ctx, opts.to, opts.timelines)
	if err == nil && opts.check != nil {
		err = opts.check(made)
	}
	if err == nil && made.Topology != nil { // Only the restored data shows whether the backup uses Citus.
		err = checkCanRunCitus(cfg.Citus.Enabled, copier.PG.Host.Tools())
	}
	if err != nil {
		return data, errors.Join(fmt.Errorf("could not restore %s: %w",
			opts.from.NameOf(0), err), copier.PG.Restorer.DropCopy())
	}
	cfg.PostgreSQL.Superuser, cfg.Citus.Enabled = made.Superuser, made.Topology != nil
	f.Note(append(made.Notes,
		"the new cluster does not archive WAL, and has none of the original cluster's 'matriarch config set' "+
			"settings")...)
	return initialData{
		origin:    fsm.Origin{Awaited: made.Topology.Workers(), Source: &copier.From},
		databases: append(made.Databases, made.Topology.Databases()...),
		install:   installCopy(ctx),
	}, nil
}

// checkCanRunCitus returns an error unless this host can run a restored backup that uses Citus.
func checkCanRunCitus(isEnabled bool, tools pghost.Tools) error {
	switch {
	case tools.IsCitusMissing():
		return message.Errorf("the backup uses Citus, and the PostgreSQL in %s has none:"+
			"\nHINT: install it as in docs/guide/install.md#citus", tools.Dir)
	case !isEnabled:
		return message.Errorf("the backup uses Citus:\nHINT: omit --no-citus")
	}
	return nil
}

// restoreWorker restores a worker group of another cluster from its backups, as the data of that group's first node in
// the new cluster. Recovery stops at the same restore point as the coordinator's recovery did.
func restoreWorker(
	ctx context.Context, f *cmdutil.Factory, cfg config.Config, opts joinOptions,
) (data initialData, err error) {
	b, err := transport.Origin(ctx, transport.TCP{Source: transport.SourceOf(cfg.Listen)}, opts.addr, opts.token)
	if err == nil {
		err = json.Unmarshal(b, &data.origin)
	}
	g := fsm.GroupID(cfg.Node.Group)
	switch {
	case err != nil:
		return data, err
	case data.origin.Source == nil:
		return data, message.Errorf("cannot use join --from-backup:" +
			"\nDETAIL: this cluster was not created by 'matriarch bootstrap --from-backup':" +
			"\nHINT: check the address and the token")
	case !data.origin.AwaitsGroup(g):
		return data, message.Errorf("cannot use join --from-backup:"+
			"\nDETAIL: the cluster is waiting for the groups %v, not for group %d:"+
			"\nHINT: choose one with --group; standbys join without --from-backup", data.origin.Awaited, g)
	}
	copier, err := newCopier(f, cfg, *data.origin.Source)
	if err != nil {
		return data, err
	}
	defer copier.PG.Close()
	copier.LockedRoles = opts.lockedRoles
	made, err := copier.CopyWorker(ctx, g)
	if err != nil {
		return data, fmt.Errorf("could not restore %s: %w", copier.From.NameOf(g), err)
	}
	f.Note(made.Notes...)
	data.install = installCopy(ctx)
	return data, nil
}

func installCopy(ctx context.Context) func(*pgmanager.Instance, transport.JoinResponse) error {
	return func(m *pgmanager.Instance, _ transport.JoinResponse) error {
		return m.Restorer.InstallOtherClusterCopy(ctx)
	}
}

func newCopier(f *cmdutil.Factory, cfg config.Config, from fsm.Source) (*newcluster.Copier, error) {
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return nil, err
	}
	return newcluster.NewCopier(pgcfg, from, f.Err)
}
