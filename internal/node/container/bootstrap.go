package container

import (
	"context"
	"errors"
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

// bootstrap creates the cluster, either empty or from the backups that the declaration names.
func (e *entryPoint) bootstrap(ctx context.Context, enroller Enroller, cfg config.Config, env Environment) error {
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
	return enroller.Bootstrap(ctx, cfg, settings, d)
}

// checkRolesOfNewCluster returns an error if env names a role for migrations, but the application's role could still
// create objects.
func checkRolesOfNewCluster(env Environment, major int) error {
	if env.Migration.Name != "" && env.UsesCitus && major < 15 {
		return message.Errorf("cannot reserve CREATE for role %s, because PostgreSQL 14 grants it to every role on "+
			"a new worker:"+
			"\nHINT: use a later version, or no role for migrations", env.Migration.Name)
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
