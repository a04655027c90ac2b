package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/backup/newcluster"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

// bootstrap creates the cluster, either empty or from the backups that the declaration names.
func (e *entryPoint) bootstrap(ctx context.Context, cfg config.Config, env Environment) error {
	d, err := env.parseDeclaration()
	if err != nil {
		return err
	}
	if err := checkRolesOfNewCluster(env, e.major); err != nil && d.Restore.From == "" {
		return err
	}
	settings := fsm.DefaultSettings()
	settings.Databases = nil
	settings, _, _ = d.PlanSettings(settings, nil) // The declaration is valid.
	if d.Backup.Name != "" && d.Backup.Name != d.Restore.From {
		if err := e.checkBackupNameUnused(ctx, cfg, d.Backup.Name); err != nil {
			return err
		}
	}
	e.log.Info("creating a new cluster, because the volumes of all peers are empty", "restore_from", d.Restore.From)
	settings.Backups = fsm.DefaultSettings().Backups // Creating a repository needs a running server.
	opts := enroll.BootstrapOptions{
		Config: cfg, Settings: settings, HasDatabases: true,
		DeclaredHBA: d.HBA, DeclaredSettings: slices.Sorted(maps.Keys(d.Settings)),
	}
	if r := d.Restore; r.From != "" {
		from := fsm.Source{Tool: fsm.PgBackRest, Name: r.From + declaration.StanzaSuffix}
		opts.FromBackup, err = enroll.ParseFromBackupOptions(from, cmp.Or(r.To, fsm.Latest), r.Timelines)
		if err != nil {
			return err
		}
		opts.FromBackup.LockedRoles = d.ListWithPasswords()
		opts.FromBackup.Check = func(c newcluster.CopyResult) error { return checkCopyFits(c, cfg, d.MainDatabase) }
	}
	if err := enroll.CheckBootstrap(ctx, e.host.ConfigFile, opts); err != nil {
		return err
	}
	_, err = enroll.Bootstrap(ctx, e.host, opts)
	return err
}

// checkCopyFits returns an error if a container's variables do not describe the cluster that was restored.
func checkCopyFits(c newcluster.CopyResult, cfg config.Config, database string) error {
	if hasCitus := c.Topology != nil; hasCitus != cfg.Citus.Enabled {
		return fmt.Errorf("the backup needs MATRIARCH_CITUS=%t", hasCitus)
	}
	if !slices.Contains(c.Databases, database) {
		return fmt.Errorf("MATRIARCH_DATABASE is %s, but the backup has the databases %s", database,
			message.List(c.Databases))
	}
	return nil
}

// checkRolesOfNewCluster returns an error if the application's role could create objects.
func checkRolesOfNewCluster(env Environment, major int) error {
	if env.Migration.Name != "" && env.UsesCitus && major < 15 {
		return message.Errorf("cannot reserve CREATE for role %s, because PostgreSQL 14 grants it to every role on "+
			"a new worker:\nHINT: use an image with PostgreSQL 15 or later", env.Migration.Name)
	}
	return nil
}

// checkBackupNameUnused returns an error unless every repository confirms that it has no stanza for group 0 of name.
func (e *entryPoint) checkBackupNameUnused(ctx context.Context, cfg config.Config, name string) error {
	hostConfig, err := serverconfig.WithPasswords(cfg.Complete(), statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return err
	}
	runner, err := host.New(hostConfig, e.log)
	if err != nil {
		return err
	}
	tool, _ := backup.New(fsm.PgBackRest, backup.Server{Name: name + "-0"}, runner) // This tool is always known.
	repositories, err := tool.Repositories(ctx)
	for _, r := range repositories {
		if r.Err == nil {
			return message.Errorf("all volumes are empty, but the repository has backups named %s:"+
				"\nHINT: to restore them, set restore.from to %[1]s and backup.name to a new name; for an empty "+
				"cluster, change only backup.name", name)
		}
		if !errors.Is(r.Err, backup.ErrNoStanza) {
			err = r.Err
		}
	}
	if err != nil {
		return fmt.Errorf("could not look for backups named %s: %w", name, err)
	}
	return nil
}
