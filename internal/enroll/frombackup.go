package enroll

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"matriarch/fsm"
	"matriarch/internal/backup/newcluster"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/usage"
	"matriarch/pgmanager"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
)

// FromBackupOptions holds the options of "bootstrap --from-backup": the backups of the original cluster, and the
// recovery target.
type FromBackupOptions struct {
	from      fsm.Source
	to        newcluster.Target
	timelines map[fsm.GroupID]fsm.Timeline

	// LockedRoles has the value for newcluster.Copier.LockedRoles.
	LockedRoles []string
	// Check, if not nil, can refuse the restored copy before it is installed.
	Check func(newcluster.CopyResult) error
}

// ParseFromBackupOptions parses the values of --from-backup, --to and --timeline.
func ParseFromBackupOptions(from fsm.Source, to string, timelines []string) (opts *FromBackupOptions, err error) {
	opts = &FromBackupOptions{from: from, timelines: map[fsm.GroupID]fsm.Timeline{}}
	var errs []error
	if stem, ok := strings.CutSuffix(opts.from.Name, "0"); ok && !strings.ContainsAny(stem, "%,") {
		opts.from.Name = stem + "%g"
	}
	if opts.from.Name == "" || fsm.ClusterSettings(new(fsm.Settings)).Set("backup_name", opts.from.Name) != nil {
		errs = append(errs, usage.Errorf("invalid --from-backup %q:"+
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
			errs = append(errs, usage.Errorf("invalid --timeline %q: expected a number "+
				"(for a Citus worker group, GROUP=TIMELINE)", value))
		}
		opts.timelines[g] = tl
	}
	switch {
	case to == fsm.Latest:
	case to != "" && unicode.IsLetter(rune(to[0])):
		opts.to.Name = to
	default:
		opts.to.Time, err = ops.ParsePastTime(to, time.Now())
	}
	return opts, errlist.Join(append(errs, err)...)
}

// restoreCoordinator restores the coordinator of another cluster from its backups, as the data of a new cluster's first
// node.
func restoreCoordinator(
	ctx context.Context, h Host, cfg *config.Config, opts FromBackupOptions,
) (data initialData, err error) {
	copier, err := newCopier(h, *cfg, opts.from)
	if err != nil {
		return data, err
	}
	defer copier.PG.Close()
	copier.LockedRoles = opts.LockedRoles
	made, err := copier.CopyCoordinator(ctx, opts.to, opts.timelines)
	if err == nil && opts.Check != nil {
		err = opts.Check(made)
	}
	if err == nil && made.Topology != nil { // Only the restored data shows whether the backup uses Citus.
		err = checkCanRunCitus(cfg.Citus.Enabled, copier.PG.Host.Tools())
	}
	if err != nil {
		return data, errors.Join(fmt.Errorf("could not restore %s: %w",
			opts.from.NameOf(0), err), copier.PG.Restorer.DropCopy())
	}
	cfg.PostgreSQL.Superuser, cfg.Citus.Enabled = made.Superuser, made.Topology != nil
	h.note(append(made.Notes,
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
func restoreWorker(ctx context.Context, h Host, cfg config.Config, opts JoinOptions) (data initialData, err error) {
	b, err := transport.Origin(ctx, transport.TCP{Source: transport.SourceOf(cfg.Listen)}, opts.Addr, opts.Token)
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
	copier, err := newCopier(h, cfg, *data.origin.Source)
	if err != nil {
		return data, err
	}
	defer copier.PG.Close()
	copier.LockedRoles = opts.LockedRoles
	made, err := copier.CopyWorker(ctx, g)
	if err != nil {
		return data, fmt.Errorf("could not restore %s: %w", copier.From.NameOf(g), err)
	}
	h.note(made.Notes...)
	data.install = installCopy(ctx)
	return data, nil
}

func installCopy(ctx context.Context) func(*pgmanager.Instance, transport.JoinResponse) error {
	return func(m *pgmanager.Instance, _ transport.JoinResponse) error {
		return m.Restorer.InstallOtherClusterCopy(ctx)
	}
}

func newCopier(h Host, cfg config.Config, from fsm.Source) (*newcluster.Copier, error) {
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return nil, err
	}
	return newcluster.NewCopier(pgcfg, from, h.Err)
}
